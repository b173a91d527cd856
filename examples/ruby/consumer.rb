# Reads Kafka topics through Sluice. Delivery is at least once.
# Needs Ruby 3.1 or newer, and no gems. If Sluice has access control, set SLUICE_API_KEY.
#
#   ruby consumer.rb [URL [TOPICS [GROUP [ID]]]]

require "json"
require "net/http"

# Processes one record: put your code here. After an exception, the program commits the earlier records, and ends.
def process(record)
  value = JSON.parse(record["value"] || "null")
  puts "#{record["topic"]}[#{record["partition"]}]@#{record["offset"]} #{value.to_json}"
end

# An error response, or the lack of a response. Then `status` is nil.
class SluiceError < StandardError
  attr_reader :status, :code, :retry_after

  def initialize(message, status: nil, code: nil, retry_after: 0)
    super(message)
    @status = status
    @code = code
    @retry_after = retry_after
  end

  def self.from_response(response)
    # The errors of a load balancer are not JSON.
    code = response.body.to_s[/"code": *"(\w+)"/, 1]
    new("#{response.code} #{response.body}", status: response.code.to_i, code:, retry_after: response["Retry-After"].to_i)
  end

  # A poll is superseded if an earlier attempt arrives after it.
  def temporary?
    [nil, 408, 429].include?(status) || status >= 500 || code == "superseded"
  end
end

class Consumer
  # A session expires after 30 s without a request. These commits renew it, so only a single record
  # must not take longer than 25 s. If yours can, subscribe with a higher session_timeout_ms.
  COMMIT_INTERVAL_SECONDS = 5
  STOP_TIMEOUT_SECONDS = 10
  # A body that is cut off is not valid JSON.
  CONNECTION_ERRORS = [
    IOError, SystemCallError, SocketError, Timeout::Error, OpenSSL::SSL::SSLError, Net::HTTPBadResponse, JSON::ParserError
  ].freeze

  # Keep `id` over restarts, and use another one for each instance.
  def initialize(url:, topics:, group:, id:)
    @url = url
    @topics = topics
    @group = group
    @id = id
    # The cursor of the last response, or nil without a session.
    @cursor = nil
    # By topic and partition, the offset after the last processed record of that response.
    @processed = {}
    # The query that tells operators which record has failed.
    @failure = ""
    @stopped_at = nil
  end

  # Runs until `stop` or an exception.
  def run
    poll_and_process until @stopped_at
  ensure
    stop
    close
  end

  def stop
    @stopped_at ||= Time.now
  end

  private

  def poll_and_process
    @cursor ||= subscribe
    # This also commits the records of the last response.
    response = call("POST", "#{@id}/consume", { after: @cursor, commit: true, timeout_ms: 5_000 })
    @cursor = response["cursor"]
    @processed = {}
    process_all(response["records"])
  rescue SluiceError => error
    raise unless error.code == "consumer_not_found"

    # A new session continues at the committed offsets.
    warn "the session has ended: subscribing again"
    @cursor = nil
    @processed = {}
  end

  def subscribe
    session = { consumer_id: @id, group_id: @group, topics: @topics, auto_offset_reset: "earliest" }
    call("POST", "subscribe", session)["cursor"]
  end

  def process_all(records)
    committed_at = Time.now
    records.each do |record|
      break if @stopped_at

      process_one(record)
      next if Time.now - committed_at < COMMIT_INTERVAL_SECONDS

      commit_processed
      committed_at = Time.now
    end
  end

  def process_one(record)
    process(record)
    offsets = @processed[record["topic"]] ||= {}
    offsets[record["partition"]] = record["offset"] + 1
  rescue StandardError
    @failure = "?failed_topic=#{record["topic"]}&failed_partition=#{record["partition"]}&failed_offset=#{record["offset"]}"
    raise
  end

  def commit_processed
    call("POST", "#{@id}/commit", { cursor: @cursor, up_to: @processed }) unless @processed.empty?
  rescue SluiceError => error
    # After a rebalance, another member reads these records again.
    raise unless error.code == "partition_not_assigned"
  end

  # Commits, and deletes the session, so that the other members get its partitions at once.
  def close
    return unless @cursor

    commit_processed
    call("DELETE", @id + @failure)
  rescue SluiceError => error
    warn "cannot close the session, so it will expire: #{error.message}"
  end

  # Repeats a request after temporary errors. That is safe for all requests here: subscribe has a
  # consumer_id, and polls and commits have a cursor.
  def call(method, path, body = nil)
    send_once(method, URI("#{@url}/api/consumers/#{path}"), body)
  rescue SluiceError => error
    out_of_time = @stopped_at && Time.now - @stopped_at >= STOP_TIMEOUT_SECONDS
    raise if !error.temporary? || out_of_time

    warn "trying again: #{error.message}"
    sleep [error.retry_after, 1].max
    retry
  end

  def send_once(method, uri, body)
    headers = { "Content-Type" => "application/json" }
    headers["Authorization"] = "Bearer #{ENV["SLUICE_API_KEY"]}" if ENV["SLUICE_API_KEY"]
    options = { use_ssl: uri.scheme == "https", open_timeout: 15, read_timeout: 15 }
    response = Net::HTTP.start(uri.hostname, uri.port, **options) do |http|
      http.send_request(method, uri.request_uri, body&.to_json, headers)
    end
    raise SluiceError.from_response(response) unless response.is_a?(Net::HTTPSuccess)

    JSON.parse(response.body) unless response.is_a?(Net::HTTPNoContent)
  rescue *CONNECTION_ERRORS => error
    raise SluiceError, "no response: #{error.message}"
  end
end

# A record must be printed before it is committed.
$stdout.sync = true
consumer = Consumer.new(
  url: ARGV.fetch(0, "http://localhost:8080"),
  topics: ARGV.fetch(1, "orders,events").split(","),
  group: ARGV.fetch(2, "example-ruby"),
  id: ARGV.fetch(3, "example-ruby-1")
)
trap("INT") { consumer.stop }
trap("TERM") { consumer.stop }
consumer.run
