/* Takes our changes to librdkafka's consumer through random faults: reads SEED SECONDS.
 *
 * A round has these steps:
 *
 *   faults --> repair --> all catch up --> faults --> all close
 *
 * It fails if a consumer skips or repeats an offset, does not catch up, or does not close.
 */

#include <sys/time.h>

#include "rounds.h"

#define TOPIC "orders"
#define BROKERS 12
#define PARTITIONS 6
#define CONSUMERS 4
#define LARGE_RECORD 1200000

/* See crates/kafka/src/client/ffi. */
void sluice_open(rd_kafka_queue_t *queue);
void sluice_close(rd_kafka_queue_t *queue);
rd_kafka_event_t *sluice_poll(rd_kafka_queue_t *queue, int timeout_ms);
void sluice_limit_memory(int64_t bytes);
void sluice_limit_descriptors(int limit);

static struct consumer {
        rd_kafka_t *rk;
        rd_kafka_queue_t *queue;
        int64_t next[PARTITIONS];
        bool is_paused[PARTITIONS];
        /* Whether the application takes no records. */
        bool is_slow;
} consumers[CONSUMERS];

static rd_kafka_t *producer;
/* Gets the results of admin requests, which nobody reads. */
static rd_kafka_queue_t *results[CONSUMERS];
static int64_t ends[PARTITIONS], records_read;
static bool is_down[BROKERS + 1];
static int descriptor_limit = INT32_MAX;
static atomic_int wall_clock_ahead_s;

/* Replaces the C library's function. For the kernel, a time that is ahead has been set back. */
int gettimeofday(struct timeval *restrict result, void *restrict zone) {
        struct timespec time;

        clock_gettime(CLOCK_REALTIME, &time);
        *result = (struct timeval){time.tv_sec + wall_clock_ahead_s, time.tv_nsec / 1000};
        return 0;
}

/* Clients */

static void on_delivery(rd_kafka_t *rk, const rd_kafka_message_t *record, void *opaque) {
        if (!record->err && record->offset >= ends[record->partition])
                ends[record->partition] = record->offset + 1;
}

static rd_kafka_topic_partition_list_t *position_of(struct consumer *consumer, int partition) {
        rd_kafka_topic_partition_list_t *list = rd_kafka_topic_partition_list_new(1);

        rd_kafka_topic_partition_list_add(list, TOPIC, partition)->offset = consumer->next[partition];
        return list;
}

static void change(struct consumer *consumer,
                   int partition,
                   rd_kafka_error_t *(*call)(rd_kafka_t *, const rd_kafka_topic_partition_list_t *)) {
        rd_kafka_topic_partition_list_t *list = position_of(consumer, partition);
        rd_kafka_error_t *error               = call(consumer->rk, list);

        if (error)
                FAIL("%s", rd_kafka_error_string(error));
        rd_kafka_topic_partition_list_destroy(list);
}

static void set_paused(struct consumer *consumer, int partition, bool is_paused) {
        rd_kafka_topic_partition_list_t *list = position_of(consumer, partition);

        if (consumer->is_paused[partition] != is_paused)
                (is_paused ? rd_kafka_pause_partitions : rd_kafka_resume_partitions)(consumer->rk, list);
        consumer->is_paused[partition] = is_paused;
        rd_kafka_topic_partition_list_destroy(list);
}

static void seek(struct consumer *consumer, int partition, int64_t offset) {
        rd_kafka_topic_partition_list_t *list = position_of(consumer, partition);
        rd_kafka_error_t *error;

        list->elems[0].offset = offset;
        if ((error = rd_kafka_seek_partitions(consumer->rk, list, -1)))
                FAIL("%s", rd_kafka_error_string(error));
        /* A partition that has not started yet refuses it. */
        if (!list->elems[0].err)
                consumer->next[partition] = offset;
        rd_kafka_topic_partition_list_destroy(list);
}

static void open_consumer(struct consumer *consumer) {
        rd_kafka_conf_t *conf = new_conf(
            (const char *[]){"group.id", "unused", "enable.auto.commit", "false", "auto.offset.reset", "error",
                             "queued.max.messages.kbytes", pick(2) ? "64" : "4096", "fetch.wait.max.ms", "50",
                             "fetch.queue.backoff.ms", "5", "fetch.error.backoff.ms", "100",
                             "coordinator.query.interval.ms", "2000", NULL});

        consumer->rk = new_client(RD_KAFKA_CONSUMER, conf);
        rd_kafka_poll_set_consumer(consumer->rk);
        consumer->queue               = rd_kafka_queue_get_consumer(consumer->rk);
        results[consumer - consumers] = rd_kafka_queue_new(consumer->rk);
        sluice_open(consumer->queue);
        for (int p = 0; p < PARTITIONS; p++) {
                consumer->is_paused[p] = false;
                change(consumer, p, rd_kafka_incremental_assign);
        }
}

static void close_consumer(struct consumer *consumer) {
        sluice_close(consumer->queue);
        rd_kafka_queue_destroy(consumer->queue);
        rd_kafka_queue_destroy(results[consumer - consumers]);
        rd_kafka_destroy(consumer->rk);
        consumer->rk = NULL;
}

static void ask_coordinator(struct consumer *consumer) {
        const char group[]               = {'a' + pick(26), 0};
        rd_kafka_AdminOptions_t *options = rd_kafka_AdminOptions_new(consumer->rk, RD_KAFKA_ADMIN_OP_ANY);
        rd_kafka_topic_partition_list_t *list        = position_of(consumer, 0);
        rd_kafka_ListConsumerGroupOffsets_t *request = rd_kafka_ListConsumerGroupOffsets_new(group, list);

        rd_kafka_AdminOptions_set_request_timeout(options, 3000, NULL, 0);
        rd_kafka_ListConsumerGroupOffsets(consumer->rk, &request, 1, options, results[consumer - consumers]);
        rd_kafka_ListConsumerGroupOffsets_destroy(request);
        rd_kafka_topic_partition_list_destroy(list);
        rd_kafka_AdminOptions_destroy(options);
}

/* Records. They compress well, because a mock partition keeps only 5 MB. */

static void write_records(int partition, int count, size_t bytes) {
        static char zeros[LARGE_RECORD];

        while (count--)
                rd_kafka_producev(producer, RD_KAFKA_V_TOPIC(TOPIC), RD_KAFKA_V_PARTITION(partition),
                                  RD_KAFKA_V_VALUE(zeros, bytes), RD_KAFKA_V_END);
}

static void read_records(struct consumer *consumer, int count) {
        rd_kafka_event_t *event;

        while (count-- && (event = sluice_poll(consumer->queue, 0))) {
                const rd_kafka_message_t *record = rd_kafka_event_message_next(event);

                if (record && !record->err) {
                        int64_t expected = consumer->next[record->partition]++;

                        if (record->offset != expected)
                                FAIL("partition %d has offset %ld instead of %ld", record->partition,
                                     (long)record->offset, (long)expected);
                        records_read++;
                }
                rd_kafka_event_destroy(event);
        }
}

static void step(int records) {
        alarm(TIMEOUT_S);
        rd_kafka_poll(producer, 0);
        for (int c = 0; c < CONSUMERS; c++)
                if (!consumers[c].is_slow)
                        read_records(&consumers[c], records);
        usleep(10 * 1000);
}

/* Faults */

static void set_down(int broker, bool down) {
        /* The limit would also apply to the mock broker's socket. */
        sluice_limit_descriptors(INT32_MAX);
        if (is_down[broker] != down)
                (down ? rd_kafka_mock_broker_set_down : rd_kafka_mock_broker_set_up)(cluster, broker);
        is_down[broker] = down;
        sluice_limit_descriptors(descriptor_limit);
}

static void cause_fault(void) {
        struct consumer *consumer = &consumers[pick(CONSUMERS)];
        const int broker = 1 + pick(BROKERS), partition = pick(PARTITIONS), number = pick(1000);
        const bool is_rare = number % 4 == 0;

        switch (pick(16)) {
        case 0:
                /* Few leaders, so that partitions return to earlier ones. */
                rd_kafka_mock_partition_set_leader(cluster, TOPIC, partition, is_rare ? broker : 1 + broker % 3);
                break;
        case 1: set_down(broker, number % 2); break;
        case 2:
                for (int b = 1; b <= BROKERS; b++)
                        set_down(b, is_rare);
                break;
        case 3: rd_kafka_mock_broker_set_rtt(cluster, broker, is_rare ? 4 * number : 0); break;
        case 4: sluice_limit_descriptors(descriptor_limit = is_rare ? number / 8 : INT32_MAX); break;
        case 5: sluice_limit_memory(is_rare ? INT64_MAX : number * 4000); break;
        case 6: wall_clock_ahead_s = is_rare ? 3600 : 0; break;
        case 7:
                rd_kafka_mock_push_request_errors(cluster, RD_KAFKAP_Fetch, 1,
                                                  is_rare ? RD_KAFKA_RESP_ERR__TRANSPORT
                                                          : RD_KAFKA_RESP_ERR_NOT_LEADER_OR_FOLLOWER);
                break;
        case 8:
                rd_kafka_mock_push_request_errors(cluster, RD_KAFKAP_FindCoordinator, 1,
                                                  is_rare ? RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED
                                                          : RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE);
                break;
        case 9: ask_coordinator(consumer); break;
        case 10: consumer->is_slow = is_rare; break;
        case 11: set_paused(consumer, partition, number % 2); break;
        case 12:
                if (consumer->next[partition] >= number)
                        seek(consumer, partition, consumer->next[partition] - number);
                break;
        case 13:
                if (is_rare) {
                        close_consumer(consumer);
                        open_consumer(consumer);
                } else if (!consumer->is_paused[partition]) {
                        change(consumer, partition, rd_kafka_incremental_unassign);
                        change(consumer, partition, rd_kafka_incremental_assign);
                }
                break;
        case 14: write_records(partition, is_rare ? 1 : 300, is_rare ? LARGE_RECORD : LARGE_RECORD / 300); break;
        case 15: write_records(partition, number, 20); break;
        }
}

static void cause_faults(int count) {
        while (count--) {
                cause_fault();
                for (int steps = pick(8), records = 1 + pick(200); steps >= 0; steps--)
                        step(records);
        }
}

static void repair(void) {
        descriptor_limit = INT32_MAX;
        for (int b = 1; b <= BROKERS; b++) {
                set_down(b, false);
                rd_kafka_mock_broker_set_rtt(cluster, b, 0);
        }
        rd_kafka_mock_clear_request_errors(cluster, RD_KAFKAP_Fetch);
        rd_kafka_mock_clear_request_errors(cluster, RD_KAFKAP_FindCoordinator);
        for (int c = 0; c < CONSUMERS; c++) {
                consumers[c].is_slow = false;
                for (int p = 0; p < PARTITIONS; p++)
                        set_paused(&consumers[c], p, false);
        }
}

/* Checks */

static void catch_up(void) {
        for (int p = 0; p < PARTITIONS; p++)
                write_records(p, 1, 20);
        AWAIT(rd_kafka_outq_len(producer) == 0, step(2000), "the producer has stalled");
        for (int c = 0; c < CONSUMERS; c++)
                for (int p = 0; p < PARTITIONS; p++)
                        AWAIT(consumers[c].next[p] >= ends[p], step(2000),
                              "partition %d has stalled at %ld of %ld", p, (long)consumers[c].next[p],
                              (long)ends[p]);
}

static void run_round(void) {
        static const char *const codecs[] = {"gzip", "snappy", "lz4", "zstd"};
        rd_kafka_conf_t *conf;

        start_cluster(BROKERS);
        rd_kafka_mock_topic_create(cluster, TOPIC, PARTITIONS, 1);
        conf = new_conf((const char *[]){"compression.codec", codecs[seed % 4], "batch.size", "2000000",
                                         "message.max.bytes", "2000000", "linger.ms", "20", NULL});
        rd_kafka_conf_set_dr_msg_cb(conf, on_delivery);
        producer = new_client(RD_KAFKA_PRODUCER, conf);
        memset(ends, 0, sizeof(ends));
        for (int c = 0; c < CONSUMERS; c++) {
                memset(consumers[c].next, 0, sizeof(consumers[c].next));
                consumers[c].is_slow = false;
                open_consumer(&consumers[c]);
        }

        cause_faults(200);
        repair();
        catch_up();
        cause_faults(50);

        for (int c = 0; c < CONSUMERS; c++)
                close_consumer(&consumers[c]);
        rd_kafka_purge(producer, RD_KAFKA_PURGE_F_QUEUE | RD_KAFKA_PURGE_F_INFLIGHT);
        rd_kafka_destroy(producer);
        stop_cluster();
        memset(is_down, 0, sizeof(is_down));
        sluice_limit_descriptors(descriptor_limit = INT32_MAX);
}

int main(int argc, char **argv) {
        run_rounds(argc, argv, run_round);
        printf("%ld records without a gap or a stall\n", (long)records_read);
        return 0;
}
