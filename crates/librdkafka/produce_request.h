/* See produce_request.c. */

#ifndef SLUICE_PRODUCE_REQUEST_H
#define SLUICE_PRODUCE_REQUEST_H

struct rd_kafka_broker_s;
struct rd_kafka_buf_s;
struct rd_kafka_msg_s;
struct rd_kafka_toppar_s;

TAILQ_HEAD(sluice_partitions, rd_kafka_toppar_s);

/* The state of a producer's broker. Unless noted, only the broker's thread uses it. */
struct sluice_sender {
        /* The partitions with records that wait or are in flight, in the order of their next turn. */
        struct sluice_partitions active;
        /* The partitions that other threads have made active. They are changed under the broker's lock. */
        struct sluice_partitions activated;
        /* The size of the records that any thread has added since the partitions last had a turn. */
        rd_atomic64_t added_bytes;
        /* Whether the last request had no room for a partition. */
        rd_bool_t has_backlog;
        /* The requests without a response, including those that are not yet sent. */
        int open_requests;
        /* Until when the producer gathers, or 0, and for how many more records. Any thread counts them. */
        rd_ts_t gather_until;
        rd_atomic64_t awaited_records;
        /* The end of the throttle time of the last response. */
        rd_ts_t throttled_until;
        /* The size of the requests that the broker has accepted since it last throttled one. It is
         * halved at intervals, and `halved_at` is the last time. */
        size_t accepted_bytes;
        rd_ts_t halved_at;
        /* The request that is being filled, or NULL. */
        struct sluice_produce_request *next_request;
};

/* A partition's place in the lists of its leader. */
struct sluice_turn {
        TAILQ_ENTRY(rd_kafka_toppar_s) link;
        /* Whether it is in one of the lists. This is changed under the partition's lock. */
        rd_bool_t is_active;
};

void sluice_init_sender(struct sluice_sender *sender);
void sluice_join_sender(struct rd_kafka_broker_s *rkb, struct rd_kafka_toppar_s *rktp);
void sluice_leave_sender(struct rd_kafka_broker_s *rkb, struct rd_kafka_toppar_s *rktp);
rd_bool_t sluice_note_record(struct rd_kafka_toppar_s *rktp, const struct rd_kafka_msg_s *rkm);
void sluice_add_batch(struct rd_kafka_broker_s *rkb, struct rd_kafka_buf_s *buffer, size_t records_size);
int sluice_serve_partitions(struct rd_kafka_broker_s *rkb,
                            rd_kafka_pid_t pid,
                            rd_ts_t now,
                            rd_ts_t *next_wakeup,
                            rd_bool_t do_timeout_scan,
                            rd_bool_t may_send,
                            rd_bool_t flushing);

/* Functions of librdkafka, which the patch makes visible. */

int rd_kafka_toppar_producer_serve(struct rd_kafka_broker_s *rkb,
                                   struct rd_kafka_toppar_s *rktp,
                                   const rd_kafka_pid_t pid,
                                   rd_ts_t now,
                                   rd_ts_t *next_wakeup,
                                   rd_bool_t do_timeout_scan,
                                   rd_bool_t may_send,
                                   rd_bool_t flushing);
void rd_kafka_handle_Produce(rd_kafka_t *rk,
                             struct rd_kafka_broker_s *rkb,
                             rd_kafka_resp_err_t err,
                             struct rd_kafka_buf_s *reply,
                             struct rd_kafka_buf_s *request,
                             void *opaque);

#endif
