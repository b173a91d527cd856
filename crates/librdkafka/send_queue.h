/* See send_queue.c. */

#ifndef SLUICE_SEND_QUEUE_H
#define SLUICE_SEND_QUEUE_H

struct rd_kafka_toppar_s;
struct rd_kafka_msg_s;
struct rd_kafka_msgq_s;
struct rd_kafka_Produce_result;

/* The state of a producer's partition. It is changed under the partition's lock. The limits change
 * only while a batch is in flight, so the thread that builds the next one can read them without it. */
struct sluice_send_queue {
        /* The limit for batches since Kafka has refused a larger one, or 0. */
        size_t max_batch_bytes;
        /* Until then, a success does not raise that limit. */
        rd_ts_t keep_limit_until;
        /* The limit for the next batch, or 0. */
        int max_batch_records;
        /* When records first had to wait for a leader since the last success, or 0. */
        rd_ts_t unavailable_since;
};

void sluice_return_unsent(struct rd_kafka_toppar_s *rktp);
int sluice_batch_length(const struct rd_kafka_toppar_s *rktp,
                        const struct rd_kafka_msgq_s *waiting,
                        int max_records);
rd_bool_t sluice_stays_in_epoch(struct rd_kafka_toppar_s *rktp, const struct rd_kafka_msg_s *first);
void sluice_note_success(struct rd_kafka_toppar_s *rktp);
rd_bool_t sluice_handle_refusal(struct rd_kafka_toppar_s *rktp,
                                struct rd_kafka_msgq_s *batch,
                                rd_kafka_resp_err_t err,
                                const struct rd_kafka_Produce_result *result);

#endif
