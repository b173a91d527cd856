/** A client for Sluice, the HTTP proxy for Apache Kafka. It has no dependencies. */

export { Client } from "./client.js";
export { ProduceError, RecordError, Reject, ReplyTimeoutError, RetryLater, SluiceError } from "./errors.js";
export { fakeMessage } from "./records.js";
export type * from "./types.js";
