<?php
// Reads Kafka topics through Sluice. Delivery is at least once.
// Needs PHP 8.1 or newer with pcntl. If Sluice has access control, set SLUICE_API_KEY.
//
//   php consumer.php [URL [TOPICS [GROUP [ID]]]]

declare(strict_types=1);

/** Processes one record: put your code here. After an exception, the program commits the earlier records, and ends. */
function process(array $record): void
{
    $value = json_decode($record['value'] ?? 'null', flags: JSON_THROW_ON_ERROR);
    echo "{$record['topic']}[{$record['partition']}]@{$record['offset']} ", json_encode($value), "\n";
}

/** An error that is not temporary, or one that has lasted until the program had to end. */
final class SluiceError extends RuntimeException
{
    public function __construct(string $message, public readonly ?string $errorCode)
    {
        parent::__construct($message);
    }
}

final class Consumer
{
    // A session expires after 30 s without a request. These commits renew it, so only a single record
    // must not take longer than 25 s. If yours can, subscribe with a higher session_timeout_ms.
    private const COMMIT_INTERVAL_SECONDS = 5;
    private const STOP_TIMEOUT_SECONDS = 10;

    /** The cursor of the last response, or null without a session. */
    private ?string $cursor = null;
    /** By topic and partition, the offset after the last processed record of that response. */
    private array $processed = [];
    /** The query that tells operators which record has failed. */
    private string $failure = '';
    private ?int $stoppedAt = null;

    /** Keep $id over restarts, and use another one for each instance. */
    public function __construct(private string $url, private array $topics, private string $group, private string $id)
    {
    }

    /** Runs until stop() or an exception. */
    public function run(): void
    {
        try {
            while ($this->stoppedAt === null) {
                $this->pollAndProcess();
            }
        } finally {
            $this->stop();
            $this->close();
        }
    }

    public function stop(): void
    {
        $this->stoppedAt ??= time();
    }

    private function pollAndProcess(): void
    {
        try {
            $this->cursor ??= $this->subscribe();
            // This also commits the records of the last response.
            $poll = ['after' => $this->cursor, 'commit' => true, 'timeout_ms' => 5_000];
            $response = $this->call('POST', "$this->id/consume", $poll);
            $this->cursor = $response['cursor'];
            $this->processed = [];
            $this->processAll($response['records']);
        } catch (SluiceError $error) {
            if ($error->errorCode !== 'consumer_not_found') {
                throw $error;
            }
            // A new session continues at the committed offsets.
            error_log('the session has ended: subscribing again');
            $this->cursor = null;
            $this->processed = [];
        }
    }

    private function subscribe(): string
    {
        $session = [
            'consumer_id' => $this->id,
            'group_id' => $this->group,
            'topics' => $this->topics,
            'auto_offset_reset' => 'earliest',
        ];
        return $this->call('POST', 'subscribe', $session)['cursor'];
    }

    private function processAll(array $records): void
    {
        $committedAt = time();
        foreach ($records as $record) {
            if ($this->stoppedAt !== null) {
                return;
            }
            try {
                process($record);
            } catch (Throwable $error) {
                $this->failure = '?' . http_build_query([
                    'failed_topic' => $record['topic'],
                    'failed_partition' => $record['partition'],
                    'failed_offset' => $record['offset'],
                ]);
                throw $error;
            }
            $this->processed[$record['topic']][$record['partition']] = $record['offset'] + 1;
            if (time() - $committedAt >= self::COMMIT_INTERVAL_SECONDS) {
                $this->commitProcessed();
                $committedAt = time();
            }
        }
    }

    private function commitProcessed(): void
    {
        if (!$this->processed) {
            return;
        }
        // json_encode would write an array with the key 0 as a list.
        $upTo = (object) array_map(fn (array $offsets) => (object) $offsets, $this->processed);
        try {
            $this->call('POST', "$this->id/commit", ['cursor' => $this->cursor, 'up_to' => $upTo]);
        } catch (SluiceError $error) {
            // After a rebalance, another member reads these records again.
            if ($error->errorCode !== 'partition_not_assigned') {
                throw $error;
            }
        }
    }

    /** Commits, and deletes the session, so that the other members get its partitions at once. */
    private function close(): void
    {
        if ($this->cursor === null) {
            return;
        }
        try {
            $this->commitProcessed();
            $this->call('DELETE', $this->id . $this->failure);
        } catch (SluiceError $error) {
            error_log("cannot close the session, so it will expire: {$error->getMessage()}");
        }
    }

    /**
     * Repeats a request after temporary errors. That is safe for all requests here: subscribe has a
     * consumer_id, and polls and commits have a cursor.
     */
    private function call(string $method, string $path, ?array $body = null): array
    {
        while (true) {
            $response = Response::fetch($method, "$this->url/api/consumers/$path", $body);
            if ($response->isSuccess()) {
                return $response->body;
            }
            $isOutOfTime = $this->stoppedAt !== null && time() - $this->stoppedAt >= self::STOP_TIMEOUT_SECONDS;
            if (!$response->isTemporaryError() || $isOutOfTime) {
                throw new SluiceError($response->describe(), $response->body['code'] ?? null);
            }
            error_log("trying again: {$response->describe()}");
            sleep(max($response->retryAfter, 1));
        }
    }
}

/** An HTTP response. Replace fetch() to use another HTTP client, such as Guzzle. */
final class Response
{
    /** $status is null if no complete response has arrived. $retryAfter is in seconds. */
    private function __construct(public ?int $status = null, public array $body = [], public int $retryAfter = 0)
    {
    }

    public static function fetch(string $method, string $url, ?array $body): self
    {
        $options = ['method' => $method, 'header' => [], 'timeout' => 15, 'ignore_errors' => true];
        if ($body !== null) {
            $options['header'][] = 'Content-Type: application/json';
            $options['content'] = json_encode($body, JSON_THROW_ON_ERROR);
        }
        if ($key = getenv('SLUICE_API_KEY')) {
            $options['header'][] = "Authorization: Bearer $key";
        }
        // If this fails, PHP prints a warning with the reason.
        $stream = fopen($url, 'r', context: stream_context_create(['http' => $options]));
        if ($stream === false) {
            return new self();
        }
        $head = implode("\n", stream_get_meta_data($stream)['wrapper_data']);
        $json = json_decode((string) stream_get_contents($stream), true);
        fclose($stream);
        $status = (int) explode(' ', $head)[1];
        if ($status === 200 && !is_array($json)) {
            return new self();
        }
        preg_match('/^Retry-After: *(\d+)/mi', $head, $retryAfter);
        return new self($status, (array) $json, (int) ($retryAfter[1] ?? 0));
    }

    public function isSuccess(): bool
    {
        return in_array($this->status, [200, 204], true);
    }

    public function isTemporaryError(): bool
    {
        // A poll is superseded if an earlier attempt arrives after it.
        return in_array($this->status, [null, 408, 429], true)
            || $this->status >= 500
            || ($this->body['code'] ?? null) === 'superseded';
    }

    public function describe(): string
    {
        return $this->status === null ? 'no response' : "$this->status " . json_encode($this->body);
    }
}

$consumer = new Consumer(
    url: $argv[1] ?? 'http://localhost:8080',
    topics: explode(',', $argv[2] ?? 'orders,events'),
    group: $argv[3] ?? 'example-php',
    id: $argv[4] ?? 'example-php-1',
);
pcntl_async_signals(true);
pcntl_signal(SIGINT, fn () => $consumer->stop());
pcntl_signal(SIGTERM, fn () => $consumer->stop());
$consumer->run();
