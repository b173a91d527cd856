// Runs Confluent's JavaScript serializers. The argument describes one case as JSON. The output has
// the value that was read from `bytes`, and the bytes that were written for `value`.
import { create, createFileRegistry, createMutableRegistry, fromBinary, fromJson, toJson } from "@bufbuild/protobuf";
import { FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import sr from "@confluentinc/schemaregistry";

const { url, format, topic, bytes, value, descriptors } = JSON.parse(process.argv[2]);
const client = new sr.SchemaRegistryClient({ baseURLs: [url] });
const name = { avro: "Avro", protobuf: "Protobuf", json_schema: "Json" }[format];
const byTopic = { subjectNameStrategyType: "TOPIC" };
let read = await new sr[`${name}Deserializer`](client, sr.SerdeType.VALUE, byTopic).deserialize(
  topic,
  Buffer.from(bytes, "base64"),
);
let [message, options] = [value, { useLatestVersion: true }];
if (format === "protobuf") {
  const files = createFileRegistry(fromBinary(FileDescriptorSetSchema, Buffer.from(descriptors, "base64")));
  const order = files.getMessage("shop.Order");
  read = toJson(order, create(order, { ...read, $typeName: undefined }));
  [message, options] = [fromJson(order, value), { autoRegisterSchemas: true, registry: createMutableRegistry(order) }];
}
// Protobuf registers its own descriptor, in another subject.
const written = await new sr[`${name}Serializer`](client, sr.SerdeType.VALUE, { ...byTopic, ...options }).serialize(
  format === "protobuf" ? `${topic}-js` : topic,
  message,
);
console.log(JSON.stringify({ read, written: written.toString("base64") }));
process.exit();
