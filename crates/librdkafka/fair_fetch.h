/* The state and the hooks of fair_fetch.c. The patches add them to librdkafka. */

#ifndef SLUICE_FAIR_FETCH_H
#define SLUICE_FAIR_FETCH_H

#include "rd.h"
#include "rdsysqueue.h"

struct rd_kafka_s;
struct rd_kafka_broker_s;
struct rd_kafka_buf_s;
struct rd_kafka_q_s;
struct rd_kafka_toppar_s;
struct rd_slice_s;
struct sluice_broker;

/* librdkafka has this function, but does not declare it. */
void rd_kafka_q_cb_event_enable(struct rd_kafka_q_s *rkq,
                                void (*event_cb)(struct rd_kafka_s *rk, void *opaque),
                                void *opaque);

struct sluice_consumer {
        rd_bool_t is_enabled;
        /* The memory of the queued records, with their overhead. */
        rd_atomic64_t memory;
        /* A fetch response stays in memory until its last record is destroyed. */
        rd_atomic64_t response_bytes;
        /* Its brokers that wait for a permit. Guarded by the lock of permits. */
        int waiting_count;

        /* Guards the rest. It is locked after the queue of a partition, and before `events`. */
        mtx_t lock;
        /* The consumer's own queue; NULL after sluice_close. */
        struct rd_kafka_q_s *events;
        TAILQ_HEAD(, rd_kafka_toppar_s) started;
        /* The partitions whose queue may not be empty, in the order of their turns. */
        TAILQ_HEAD(, rd_kafka_toppar_s) ready;
        /* The number of records in a turn, and how many of them the current turn has had. */
        int quantum;
        int quantum_used;
        /* Counts the records that were taken. */
        int64_t clock;
        /* The `clock` at which waiting events are returned; 0 if none waits. */
        int64_t events_due;
        /* The second in which librdkafka last noted a poll, for `max.poll.interval.ms`. */
        time_t polled_at;
        /* Whether the brokers' threads wait for the next record to be taken. */
        rd_bool_t is_stalled;
        /* The scale of the limits as a power of two, when it was set, and the load that the reader has
         * taken since. */
        int64_t doublings;
        rd_ts_t scaled_at;
        int64_t taken_load;
        /* Whether the reader has found no record since a fetch from a distant broker was last planned. */
        rd_bool_t has_run_dry;
};

struct sluice_partition {
        /* Guarded by the consumer's lock. */
        TAILQ_ENTRY(rd_kafka_toppar_s) started_link;
        TAILQ_ENTRY(rd_kafka_toppar_s) ready_link;
        rd_bool_t is_started;
        rd_bool_t is_ready;
        /* The `clock` at which the partition last made progress. */
        int64_t served_at;

        /* Written by the broker's thread, for the latest fetch. */
        rd_ts_t fetched_at;
        int64_t rank;
        int64_t share;
        int32_t max_bytes;
        /* The size of the next batch if a response has shown it. Otherwise that of the previous one,
         * or twice a request that was too small. It is 0 at first. */
        int64_t next_batch_bytes;
        /* The `clock` at the latest batch, and whether it has advanced. Both restart `held_since`. */
        int64_t read_clock;
        rd_bool_t is_seen;
        rd_ts_t held_since;
        /* When a large batch was last read, since when the next one waits, and for how much. */
        rd_ts_t large_read_at;
        rd_ts_t waiting_since;
        int64_t wanted;
        /* What the latest response with records had, and how much of it was read. */
        struct {
                int64_t bytes;
                int64_t read_bytes;
                int64_t read_load;
                int64_t read_memory;
        } response;
};

/* The memory for the next fetch response of a broker. */
struct sluice_permit {
        /* Guarded by the lock of permits. Without a permit, `bytes` is 0. */
        TAILQ_ENTRY(rd_kafka_broker_s) link;
        rd_bool_t is_waiting;
        int64_t bytes;
        /* NULL until it is needed. */
        struct sluice_broker *broker;

        /* The rest is only for the broker's thread. The part of `bytes` that the pool does not count,
         * because the permit is overdue. */
        int64_t lent_bytes;
        /* When it will be overdue, unless more than `received_bytes` arrive; 0 before the fetch. */
        rd_ts_t due_at;
        size_t received_bytes;
        /* Whether the buffer for the response is allocated. */
        rd_bool_t is_receiving;
        /* Whether the broker's thread has asked in this round. */
        rd_bool_t is_requested;
        /* Whether the latest response was discarded, and how much of it is still to arrive. */
        rd_bool_t is_discarded;
        size_t unread_bytes;
};

/* Returns false if the partition's queue must be forwarded as usual. */
rd_bool_t sluice_start_partition(struct rd_kafka_toppar_s *rktp);
void sluice_stop_partition(struct rd_kafka_toppar_s *rktp);

/* Returns what a configured limit in bytes is now for this consumer. */
int64_t sluice_scaled(struct rd_kafka_s *rk, int64_t bytes);
/* Returns how much memory the records of one consumer may take now. */
int64_t sluice_allowed_memory(void);
/* Returns how many records of a batch may be read at a time. */
int64_t sluice_max_records(void);
/* Returns whether the batch that this thread reads may have this size. If not, it is too large, or
 * it is refused for now and must be fetched again. */
rd_bool_t sluice_reserve(size_t bytes);
rd_bool_t sluice_is_refused(void);
/* Returns the next size of a decompression buffer. It passes over no limit that the batch may meet. */
size_t sluice_limit_guess(size_t too_small, size_t guess);
/* Counts the memory of records that were read from this buffer, and that of the buffer. */
void sluice_count_records(struct rd_kafka_buf_s *buffer, int count);

/* Leaves the partitions of the next fetch in the broker's active list, in order and with their
 * `max_bytes`. Returns how long the broker may wait, in milliseconds, or -1 to fetch nothing now. */
int sluice_plan_fetch(struct rd_kafka_broker_s *rkb, rd_ts_t now);
/* Returns the limit for the records of all partitions in a fetch response. */
int32_t sluice_max_response_bytes(struct rd_kafka_broker_s *rkb);
/* Returns when to plan again, after nothing could be fetched. */
rd_ts_t sluice_next_plan(struct rd_kafka_broker_s *rkb, rd_ts_t now);
/* These two release a permit that the broker no longer needs. The first returns when the next round
 * must begin, which is at most `wake_at`. */
rd_ts_t sluice_end_round(struct rd_kafka_broker_s *rkb, rd_ts_t wake_at);
void sluice_end_connection(struct rd_kafka_broker_s *rkb);

/* Returns how many bytes to keep of a response whose header has arrived. */
size_t sluice_admit_response(struct rd_kafka_broker_s *rkb, const struct rd_kafka_buf_s *response);
/* Receives a part of the other bytes. Returns what rd_kafka_transport_recv does. */
ssize_t sluice_skip_response(struct rd_kafka_broker_s *rkb, char *errstr, size_t errstr_size);
/* Returns false if the fetch response was discarded. */
rd_bool_t sluice_begin_response(struct rd_kafka_buf_s *response);
void sluice_end_response(struct rd_kafka_broker_s *rkb);
/* Called when the response is read up to a partition that has neither records nor an error. */
void sluice_note_no_records(struct rd_kafka_toppar_s *rktp, struct rd_kafka_buf_s *response);
/* `unread` is the rest of the partition's records in the response. */
void sluice_begin_records(struct rd_kafka_toppar_s *rktp, const struct rd_slice_s *unread);
/* Returns whether the partition has its share, with the records in `parsed`. */
rd_bool_t sluice_end_batch(struct rd_kafka_toppar_s *rktp,
                           struct rd_kafka_q_s *parsed,
                           const struct rd_slice_s *unread);
void sluice_end_records(struct rd_kafka_toppar_s *rktp, int count, int64_t bytes);

#endif
