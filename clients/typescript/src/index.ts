/** A client for Sluice, the HTTP proxy for Apache Kafka. It needs only `fetch`. */

export { Client } from "./client.js";
export { ProduceError, RecordError, Reject, RetryLater, SluiceError } from "./errors.js";
export { fakeMessage } from "./records.js";
export type * from "./types.js";
