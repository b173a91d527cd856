# Uses the client that openapi-generator generates, with a token:  generated.rb URL TOPIC TOKEN

require "openapi_client"
include OpenapiClient

url, topic, token = ARGV
OpenapiClient.configure do |config|
  config.scheme = "http"
  config.host = url
  config.access_token = token
end

# After a 503, nothing has changed.
def ok
  yield
rescue ApiError => error
  raise unless error.code == 503

  sleep 1
  retry
end

def expect(found, expected)
  raise "#{found.inspect}, and not #{expected.inspect}" unless found == expected
end

def status_of_error
  yield
  raise "the request has succeeded"
rescue ApiError => error
  error.code
end

expect(ok { AccessApi.new.whoami }.principal, "generated")

producer = ProduceApi.new
records = [NewRecord.new(key: "a", value: { n: 1 }, partition: 0), NewRecord.new(value: 2, partition: 99)]
produced = ok { producer.produce(topic, ProduceRequest.new(records:), key_format: "string") }
expect([produced.failed, produced.offsets[1].error.code], [1, "partition_not_found"])

sessions = ConsumeApi.new
# The client checks the group against the pattern in the document.
session = SubscribeRequest.new(consumer_id: topic, group_id: "Ü-#{topic}", topics: [topic], auto_offset_reset: "earliest")
cursor = ok { sessions.subscribe(session) }.cursor
polled = ok { sessions.consume(topic, consume_request: ConsumeRequest.new(after: cursor, commit: true)) }
expect(polled.records[0].key, "a")
ok { sessions.commit(topic, commit_request: CommitRequest.new(cursor: polled.cursor)) }
ok { sessions.assign(topic, AssignRequest.new(topics: { topic => [0] })) }
ok { sessions.seek(topic, SeekRequest.new(topic:, offset: "earliest")) }
expect(ok { sessions.position(topic) }.offsets[topic]["0"], 0)
ok { sessions.delete(topic) }
expect(status_of_error { sessions.describe(topic) }, 404)

# A stream also accepts a ticket, so the client sends an empty one with its token.
_, status = ok { StreamsApi.new.stream_topic_with_http_info(topic, from: "earliest", _until: "end") }
expect(status, 200)

queues = QueuesApi.new
receive_request = ReceiveRequest.new(topics: [topic], timeout_ms: 60_000)
receipts = ok { queues.receive_messages("#{topic}-jobs", receive_request:) }.messages.map(&:receipt)
expect(ok { queues.ack_messages("#{topic}-jobs", ReceiptsRequest.new(receipts:)) }.results, ["confirmed"])

ok { OneCallApi.new.produce_one(ProduceOneRequest.new(topic:, key: "b", value: 3)) }
ok { TransactionsApi.new.transaction(TransactionRequest.new(records: [TopicRecord.new(topic:, value: 4)])) }
expect(ok { OneCallApi.new.consume_once(ConsumeOnceRequest.new(topic:, timeout_ms: 30_000)) }.messages.empty?, false)

# The generator knows only one type of response for each operation.
request = ProduceRequest.new(records: records.take(1))
accepted = ok { producer.produce(topic, request, async: true, debug_return_type: "ProduceAccepted") }
expect(ok { producer.produce_status(accepted.request_id) }.request_id, accepted.request_id)
