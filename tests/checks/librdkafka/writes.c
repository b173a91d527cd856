/* Takes our changes to librdkafka's producer through random faults: writes SEED SECONDS.
 *
 * An idempotent producer writes numbered records to many partitions and topics:
 *
 *   faults --> repair --> all records get a result --> compare with the logs --> faults --> close
 *
 * It fails if a log has a record twice or out of order, if a result is false, if a request with several
 * records is too large, if a write fails after the repair, or if the producer does not close.
 *
 * The linker puts each function `__wrap_NAME` in the place of `NAME`, which is then `__real_NAME`. */

#include "rdkafka_int.h"
#include "rdkafka_buf.h"
#include "rdkafka_mock_int.h"

#include <sys/socket.h>

#include "rounds.h"

#define BROKERS 3
#define TOPICS 5
#define PARTITIONS 24
#define MAX_RECORDS 200000
#define MAX_REQUEST_BYTES 20000
/* The topics refuse larger batches, so that the producer must split them and fail single records. */
#define MAX_BATCH_BYTES 12000

#define TEXT_OF(constant) RD_STRINGIFY(constant)

/* See crates/kafka/src/client/ffi. */
void sluice_withdraw(rd_kafka_t *rk, int (*is_withdrawn)(void *record, int64_t unavailable_us));

static const char *const topics[TOPICS] = {"a", "ab", "b", "orders", "orders.with.a.much.longer.name"};

/* The timestamp of a record is its index in this array, plus 1. */
static struct record {
        int topic;
        int partition;
        bool has_result;
        rd_kafka_msg_status_t status;
        /* The offset in its result. */
        int64_t reported_offset;
        bool is_in_log;
} records[MAX_RECORDS];

/* What Kafka remembers of a producer in a partition. Only the cluster's thread uses it during a round. */
static struct last_batch {
        rd_kafka_pid_t pid;
        int32_t first_sequence;
        int32_t count;
        int64_t offset;
} last_batches[TOPICS][PARTITIONS];

static rd_kafka_t *producer;
static int record_count, result_count;
static long total_records, total_written;
static atomic_long total_requests, total_batches;
static bool is_down[BROKERS + 1];
static char last_failure[200];

/* Faults that other threads cause. Each counts down to 0. */
static atomic_int errors_after_append, cut_responses, short_sends, broken_sends;

static bool take_one(atomic_int *count) {
        int left = *count;

        return left > 0 && atomic_compare_exchange_strong(count, &left, left - 1);
}

static int index_of(const char *topic) {
        for (int t = 0; t < TOPICS; t++)
                if (!strcmp(topics[t], topic))
                        return t;
        FAIL("there is no topic %s", topic);
}

/* The broker */

static int64_t read_integer(const rd_kafkap_bytes_t *batch, int position, int size) {
        const uint8_t *bytes = (const uint8_t *)batch->data + position;
        uint64_t number      = 0;

        while (size--)
                number = number << 8 | *bytes++;
        return number;
}

typeof(rd_kafka_mock_partition_log_append) __real_rd_kafka_mock_partition_log_append;

/* Adds Kafka's checks of sequence numbers (KIP-98), which the mock has only for transactions. */
rd_kafka_resp_err_t __wrap_rd_kafka_mock_partition_log_append(rd_kafka_mock_partition_t *log,
                                                              const rd_kafkap_bytes_t *bytes,
                                                              const rd_kafkap_str_t *transactional_id,
                                                              int64_t *offset) {
        struct last_batch *last = &last_batches[index_of(log->topic->name)][log->id];
        struct last_batch batch = {
            .pid.id         = read_integer(bytes, RD_KAFKAP_MSGSET_V2_OF_ProducerId, 8),
            .pid.epoch      = read_integer(bytes, RD_KAFKAP_MSGSET_V2_OF_ProducerEpoch, 2),
            .first_sequence = read_integer(bytes, RD_KAFKAP_MSGSET_V2_OF_BaseSequence, 4),
            .count          = read_integer(bytes, RD_KAFKAP_MSGSET_V2_OF_RecordCount, 4),
        };
        const bool is_known    = last->count > 0 && batch.pid.id == last->pid.id;
        const bool is_same_pid = is_known && batch.pid.epoch == last->pid.epoch;
        rd_kafka_resp_err_t err;

        total_batches++;
        if (bytes->len > MAX_BATCH_BYTES)
                return RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
        if (is_known && batch.pid.epoch < last->pid.epoch)
                return RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH;
        if (is_same_pid && batch.first_sequence == last->first_sequence && batch.count == last->count) {
                *offset = last->offset;
                return RD_KAFKA_RESP_ERR_NO_ERROR;
        }
        if (is_known && batch.first_sequence != (is_same_pid ? last->first_sequence + last->count : 0))
                return RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;

        if ((err = __real_rd_kafka_mock_partition_log_append(log, bytes, transactional_id, &batch.offset)))
                FAIL("a batch is malformed: %s", rd_kafka_err2name(err));
        *last = batch;
        if (take_one(&errors_after_append))
                return batch.offset % 2 ? RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT
                                        : RD_KAFKA_RESP_ERR_NOT_LEADER_OR_FOLLOWER;
        *offset = batch.offset;
        return RD_KAFKA_RESP_ERR_NO_ERROR;
}

typeof(rd_kafka_mock_connection_send_response0) __real_rd_kafka_mock_connection_send_response0;

/* Drops the second half of some responses, so that they lack results. */
void __wrap_rd_kafka_mock_connection_send_response0(rd_kafka_mock_connection_t *connection,
                                                    rd_kafka_buf_t *response,
                                                    rd_bool_t has_tags) {
        if (response->rkbuf_reqhdr.ApiKey == RD_KAFKAP_Produce && take_one(&cut_responses))
                rd_buf_write_seek(&response->rkbuf_buf, rd_buf_len(&response->rkbuf_buf) / 2);
        __real_rd_kafka_mock_connection_send_response0(connection, response, has_tags);
}

/* The network */

typeof(sendmsg) __real_sendmsg;

/* Sends only a part of some messages, and then breaks some of these connections. */
ssize_t __wrap_sendmsg(int socket, const struct msghdr *message, int flags) {
        struct iovec half  = {message->msg_iov[0].iov_base, (message->msg_iov[0].iov_len + 1) / 2};
        struct msghdr part = {.msg_iov = &half, .msg_iovlen = 1};
        ssize_t sent;

        if (!take_one(&short_sends))
                return __real_sendmsg(socket, message, flags);
        sent = __real_sendmsg(socket, &part, flags);
        if (take_one(&broken_sends))
                shutdown(socket, SHUT_RDWR);
        return sent;
}

/* The producer */

static rd_kafka_resp_err_t on_request_sent(rd_kafka_t *rk,
                                           int socket,
                                           const char *broker_name,
                                           int32_t broker,
                                           int16_t api_key,
                                           int16_t version,
                                           int32_t correlation_id,
                                           size_t size,
                                           void *opaque) {
        if (api_key != RD_KAFKAP_Produce)
                return RD_KAFKA_RESP_ERR_NO_ERROR;
        total_requests++;
        /* No single record comes near this size. */
        if (size > MAX_REQUEST_BYTES)
                FAIL("a request has %zu bytes", size);
        return RD_KAFKA_RESP_ERR_NO_ERROR;
}

static rd_kafka_resp_err_t
on_new(rd_kafka_t *rk, const rd_kafka_conf_t *conf, void *opaque, char *error, size_t error_size) {
        return rd_kafka_interceptor_add_on_request_sent(rk, "sizes", on_request_sent, NULL);
}

static void note_failure(const struct record *record, rd_kafka_resp_err_t err) {
        snprintf(last_failure, sizeof(last_failure), "%s in %s/%d", rd_kafka_err2name(err), topics[record->topic],
                 record->partition);
}

static void on_delivery(rd_kafka_t *rk, const rd_kafka_message_t *message, void *opaque) {
        struct record *record = message->_private;

        if (record->has_result)
                FAIL("record %td has two results", record - records);
        record->has_result      = true;
        record->status          = rd_kafka_message_status(message);
        record->reported_offset = message->offset;
        result_count++;
        if (message->err)
                note_failure(record, message->err);
}

static void fail_with_fatal_error(void) {
        char reason[512];

        rd_kafka_fatal_error(producer, reason, sizeof(reason));
        FAIL("%s", reason);
}

static void open_producer(void) {
        static const char *const codecs[] = {"none", "none", "lz4", "zstd"};
        rd_kafka_conf_t *conf             = new_conf((const char *[]){
            "enable.idempotence", "true", "message.max.bytes", TEXT_OF(MAX_REQUEST_BYTES),
            "compression.codec", codecs[pick(4)], "linger.ms", pick(2) ? "0" : "3",
            /* With the first time, records expire during the faults. */
            "delivery.timeout.ms", pick(2) ? "5000" : "60000", NULL});

        rd_kafka_conf_set_dr_msg_cb(conf, on_delivery);
        rd_kafka_conf_interceptor_add_on_new(conf, "sizes", on_new, NULL);
        producer = new_client(RD_KAFKA_PRODUCER, conf);
}

static void write_record(int topic, int partition, int value_bytes, int header_bytes) {
        static char bytes[MAX_REQUEST_BYTES];
        struct record *record = &records[record_count++];
        rd_kafka_resp_err_t err;

        if (record_count == MAX_RECORDS)
                FAIL("the round has too many records");
        *record = (struct record){.topic = topic, .partition = partition};
        err     = rd_kafka_producev(producer, RD_KAFKA_V_TOPIC(topics[topic]), RD_KAFKA_V_PARTITION(partition),
                                    RD_KAFKA_V_VALUE(bytes, value_bytes), RD_KAFKA_V_HEADER("h", bytes, header_bytes),
                                    RD_KAFKA_V_TIMESTAMP(record_count), RD_KAFKA_V_OPAQUE(record), RD_KAFKA_V_END);
        if (err)
                note_failure(record, err);
        if (err == RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED)
                record_count--;
        else if (err == RD_KAFKA_RESP_ERR__FATAL)
                fail_with_fatal_error();
        else if (err)
                FAIL("a record is refused: %s", rd_kafka_err2name(err));
}

static int is_withdrawn(void *record, int64_t unavailable_us) {
        return pick(3) == 0;
}

static void step(void) {
        alarm(TIMEOUT_S);
        rd_kafka_poll(producer, 0);
        usleep(5 * 1000);
}

/* Faults */

static void set_down(int broker, bool down) {
        if (is_down[broker] != down)
                (down ? rd_kafka_mock_broker_set_down : rd_kafka_mock_broker_set_up)(cluster, broker);
        is_down[broker] = down;
}

static void cause_fault(void) {
        static const rd_kafka_resp_err_t refusals[] = {
            RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS, RD_KAFKA_RESP_ERR_NOT_LEADER_OR_FOLLOWER,
            RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART, RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED};
        const int broker    = 1 + pick(BROKERS);
        const int topic     = pick(TOPICS);
        const int partition = pick(PARTITIONS);
        const int number    = pick(1000);
        const bool is_rare  = number % 8 == 0;

        switch (pick(16)) {
        case 0: rd_kafka_mock_partition_set_leader(cluster, topics[topic], partition, broker); break;
        case 1: set_down(broker, is_rare); break;
        case 2: rd_kafka_mock_broker_set_rtt(cluster, broker, is_rare ? 5 * number : number / 50); break;
        case 3:
                rd_kafka_mock_partition_push_request_errors(cluster, topics[topic], partition, RD_KAFKAP_Produce, 1,
                                                            refusals[is_rare ? 3 : number % 3]);
                break;
        case 4: errors_after_append = number % 5; break;
        case 5: cut_responses = 1; break;
        case 6:
                short_sends  = number % 20;
                broken_sends = number % 2;
                break;
        case 7: sluice_withdraw(producer, is_withdrawn); break;
        case 8: write_record(topic, partition, MAX_BATCH_BYTES + number, 0); break;
        case 9:
                /* A backlog in one partition. */
                for (int count = 0; count < number / 4; count++)
                        write_record(topic, partition, 400, 0);
                break;
        case 10:
                /* Records whose size is in their headers. */
                for (int count = 0; count < number / 20; count++)
                        write_record(topic, pick(PARTITIONS), 0, pick(4000));
                break;
        default:
                for (int count = 0; count < number / 4; count++)
                        write_record(pick(TOPICS), pick(PARTITIONS), pick(300), 0);
        }
}

static void cause_faults(int count) {
        while (count--) {
                cause_fault();
                for (int steps = pick(12); steps > 0; steps--)
                        step();
        }
}

static void repair(void) {
        errors_after_append = 0;
        cut_responses       = 0;
        short_sends         = 0;
        for (int b = 1; b <= BROKERS; b++) {
                set_down(b, false);
                rd_kafka_mock_broker_set_rtt(cluster, b, 0);
        }
}

/* Checks */

/* Writes a record to each partition, and returns whether all were written. */
static bool write_everywhere(void) {
        const int first = record_count;

        for (int t = 0; t < TOPICS; t++)
                for (int p = 0; p < PARTITIONS; p++)
                        write_record(t, p, 10, 0);
        AWAIT(result_count == record_count, step(), "%d records have no result", record_count - result_count);
        for (int index = first; index < record_count; index++)
                if (records[index].status != RD_KAFKA_MSG_STATUS_PERSISTED)
                        return false;
        return record_count - first == TOPICS * PARTITIONS;
}

static void check_stored(const rd_kafka_message_t *message, const struct record **previous) {
        const int64_t index   = rd_kafka_message_timestamp(message, NULL) - 1;
        struct record *record = &records[index];

        if (record->topic != index_of(rd_kafka_topic_name(message->rkt)) || record->partition != message->partition)
                FAIL("record %ld is in the wrong partition", (long)index);
        if (*previous && record <= *previous)
                FAIL("record %ld follows record %td", (long)index, *previous - records);
        if (record->status == RD_KAFKA_MSG_STATUS_NOT_PERSISTED)
                FAIL("record %ld is in the log, but was reported as not written", (long)index);
        if (record->status == RD_KAFKA_MSG_STATUS_PERSISTED && record->reported_offset != message->offset)
                FAIL("record %ld has the offset %ld, but %ld was reported", (long)index, (long)message->offset,
                     (long)record->reported_offset);
        record->is_in_log = true;
        *previous         = record;
}

static void compare_with_logs(void) {
        rd_kafka_t *consumer = new_client(
            RD_KAFKA_CONSUMER, new_conf((const char *[]){"group.id", "unused", "enable.auto.commit", "false",
                                                         "enable.partition.eof", "true", "check.crcs", "true", NULL}));
        rd_kafka_topic_partition_list_t *all              = rd_kafka_topic_partition_list_new(0);
        const struct record *previous[TOPICS][PARTITIONS] = {0};

        for (int t = 0; t < TOPICS; t++)
                for (int p = 0; p < PARTITIONS; p++)
                        rd_kafka_topic_partition_list_add(all, topics[t], p)->offset = 0;
        rd_kafka_poll_set_consumer(consumer);
        rd_kafka_assign(consumer, all);
        for (int unfinished = all->cnt; unfinished > 0;) {
                rd_kafka_message_t *message;

                alarm(TIMEOUT_S);
                message = rd_kafka_consumer_poll(consumer, -1);
                if (message->err == RD_KAFKA_RESP_ERR__PARTITION_EOF)
                        unfinished--;
                else if (message->err)
                        FAIL("a log cannot be read: %s", rd_kafka_message_errstr(message));
                else
                        check_stored(message,
                                     &previous[index_of(rd_kafka_topic_name(message->rkt))][message->partition]);
                rd_kafka_message_destroy(message);
        }
        rd_kafka_topic_partition_list_destroy(all);
        rd_kafka_destroy(consumer);

        for (int index = 0; index < record_count; index++) {
                if (records[index].status != RD_KAFKA_MSG_STATUS_PERSISTED)
                        continue;
                if (!records[index].is_in_log)
                        FAIL("record %d was reported as written, but is not in the log", index);
                total_written++;
        }
        total_records += record_count;
}

static void run_round(void) {
        /* The mock's responses of version 5 lack a field. */
        static const int versions[] = {3, 4, 7, 8, 9, 10, 10, 10};

        start_cluster(BROKERS);
        rd_kafka_mock_set_apiversion(cluster, RD_KAFKAP_Produce, 0, versions[seed % RD_ARRAYSIZE(versions)]);
        for (int t = 0; t < TOPICS; t++)
                rd_kafka_mock_topic_create(cluster, topics[t], PARTITIONS, 1);
        memset(last_batches, 0, sizeof(last_batches));
        memset(is_down, 0, sizeof(is_down));
        record_count = 0;
        result_count = 0;
        open_producer();

        cause_faults(300);
        repair();
        /* A partition can still have a refusal to return. */
        AWAIT(write_everywhere(), step(), "writes still fail after the repair: %s", last_failure);
        compare_with_logs();
        cause_faults(30);

        if (pick(2))
                rd_kafka_purge(producer, RD_KAFKA_PURGE_F_QUEUE | RD_KAFKA_PURGE_F_INFLIGHT);
        rd_kafka_destroy(producer);
        repair();
        stop_cluster();
}

int main(int argc, char **argv) {
        run_rounds(argc, argv, run_round);
        printf("%ld records with true results, %ld of them written; %ld batches in %ld requests\n", total_records,
               total_written, total_batches, total_requests);
        return 0;
}
