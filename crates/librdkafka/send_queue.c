/* Removes single records from the queue of an idempotent producer, without affecting the others:
 * those that Kafka refuses, and those that the application withdraws.
 *
 * A record's sequence number follows from its msgid. librdkafka closes a gap in these numbers with a
 * new epoch, for which all partitions must wait. Here, the later records are renumbered instead:
 *
 *   msgid    5  6  7  8            5  6  7
 *   record   a  X  b  c    -->     a  b  c
 *
 * That is safe only if no broker can have stored one of these numbers. A partition has one batch in
 * flight (patch 90), so records that may be stored are always the first of their partition. */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"
#include "rdkafka_partition.h"

/* After this time, larger batches are tried again, since max.message.bytes may have been raised. */
#define KEEP_LIMIT_US (60 * 1000 * 1000)
/* After this time, an outage is measured anew, since it may have ended while no record waited. */
#define MAX_OUTAGE_US (60 * 1000 * 1000)

#define MSGID(rkm) ((rkm)->rkm_u.producer.msgid)
/* In the first record of a batch that must be repeated unchanged, the msgid of its last. Else 0. */
#define BATCH_END(rkm) ((rkm)->rkm_u.producer.last_msgid)

typedef int(withdraw_cb_t)(void *msg_opaque, int64_t unavailable_us);

static size_t record_bytes(const rd_kafka_msg_t *rkm) {
        return rd_kafka_msg_wire_size(rkm, 2 /* the current record format */);
}

static rd_bool_t may_be_stored(const rd_kafka_msg_t *rkm) {
        return rkm->rkm_status != RD_KAFKA_MSG_STATUS_NOT_PERSISTED;
}

static void prepend(rd_kafka_toppar_t *rktp, rd_kafka_msgq_t *earlier) {
        rd_kafka_msgq_insert_msgq(&rktp->rktp_msgq, earlier, rktp->rktp_rkt->rkt_conf.msg_order_cmp);
}

/* Gives the queued records consecutive numbers. The caller holds the partition's lock. */
static void renumber(rd_kafka_toppar_t *rktp, uint64_t first_msgid) {
        rd_kafka_msg_t *rkm;

        rktp->rktp_msgid = first_msgid - 1;
        RD_KAFKA_MSGQ_FOREACH(rkm, &rktp->rktp_msgq) {
                MSGID(rkm) = ++rktp->rktp_msgid;
        }
}

/* Allows the records of a batch that is not stored to be sent in other batches. */
static void dissolve_batch(rd_kafka_toppar_t *rktp, rd_kafka_msg_t *first) {
        rd_kafka_msg_t *rkm;

        /* The backoff follows from this count, and must be the same for all records of a batch. */
        for (rkm = first; rkm && MSGID(rkm) <= BATCH_END(first); rkm = TAILQ_NEXT(rkm, rkm_link))
                rkm->rkm_u.producer.retries = 0;
        BATCH_END(first)            = 0;
        rktp->rktp_eos.next_err_seq = rktp->rktp_eos.next_ack_seq;
}

/* Moves the records that a broker's thread has not sent back to where other threads can reach them. */
void sluice_return_unsent(rd_kafka_toppar_t *rktp) {
        if (RD_KAFKA_MSGQ_EMPTY(&rktp->rktp_xmit_msgq))
                return;
        rd_kafka_toppar_lock(rktp);
        prepend(rktp, &rktp->rktp_xmit_msgq);
        rd_kafka_toppar_unlock(rktp);
}

/* Returns how many of the waiting records the next batch may have: at least one. */
int sluice_batch_length(const rd_kafka_toppar_t *rktp, const rd_kafka_msgq_t *waiting, int max_records) {
        const struct sluice_send_queue *state = &rktp->rktp_send_queue;
        const rd_kafka_msg_t *rkm;
        size_t bytes = 0;
        int count    = 0;

        if (BATCH_END(rd_kafka_msgq_first(waiting)))
                return max_records;
        if (state->max_batch_records)
                max_records = RD_MIN(max_records, state->max_batch_records);
        if (!state->max_batch_bytes)
                return max_records;
        RD_KAFKA_MSGQ_FOREACH(rkm, waiting) {
                bytes += record_bytes(rkm);
                if (count == max_records || bytes > state->max_batch_bytes)
                        break;
                count++;
        }
        return RD_MAX(count, 1);
}

/* Returns whether the batch that begins with `first` must be repeated in the epoch in which it was sent,
 * although the producer has begun a new one. Only then can the broker recognise a duplicate. A broker
 * keeps an epoch for each partition, so it accepts the old one until this partition sends the new one. */
rd_bool_t sluice_stays_in_epoch(rd_kafka_toppar_t *rktp, const rd_kafka_msg_t *first) {
        rd_kafka_resp_err_t last_error;

        /* The coordinator of a transactional producer has fenced the old epoch. */
        if (rd_kafka_is_transactional(rktp->rktp_rkt->rkt_rk))
                return rd_false;
        /* Without BATCH_END, the first records of the batch have expired. */
        if (!may_be_stored(first) || !BATCH_END(first))
                return rd_false;
        rd_kafka_toppar_lock(rktp);
        last_error = rktp->rktp_last_err.err;
        rd_kafka_toppar_unlock(rktp);
        /* With these, the broker has refused this very batch in the old epoch. */
        return last_error != RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER &&
               last_error != RD_KAFKA_RESP_ERR_UNKNOWN_PRODUCER_ID;
}

void sluice_note_success(rd_kafka_toppar_t *rktp) {
        struct sluice_send_queue *state = &rktp->rktp_send_queue;

        rd_kafka_toppar_lock(rktp);
        state->unavailable_since = 0;
        state->max_batch_records = 0;
        if (state->max_batch_bytes && rd_clock() > state->keep_limit_until) {
                state->max_batch_bytes *= 2;
                if (state->max_batch_bytes > (size_t)rktp->rktp_rkt->rkt_rk->rk_conf.batch_size)
                        state->max_batch_bytes = 0;
        }
        rd_kafka_toppar_unlock(rktp);
}

static rd_bool_t is_too_large(rd_kafka_resp_err_t err) {
        return err == RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE ||
               err == RD_KAFKA_RESP_ERR_RECORD_LIST_TOO_LARGE;
}

/* Returns whether other records of a refused batch can still be written. */
static rd_bool_t can_continue(rd_kafka_t *rk, const rd_kafka_msgq_t *batch, rd_kafka_resp_err_t err) {
        if (!rd_kafka_is_idempotent(rk) || rd_kafka_terminating(rk) || rd_kafka_fatal_error_code(rk))
                return rd_false;
        /* An earlier attempt may have succeeded. */
        if (may_be_stored(rd_kafka_msgq_first(batch)))
                return rd_false;
        /* A transaction must fail as a whole. */
        if (rd_kafka_is_transactional(rk))
                return rd_false;
        return is_too_large(err) || err == RD_KAFKA_RESP_ERR_INVALID_RECORD ||
               err == RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP;
}

/* Moves the records that the response names (KIP-467) to `refused`. */
static void take_named(rd_kafka_msgq_t *batch,
                       const rd_kafka_Produce_result_t *result,
                       rd_kafka_msgq_t *refused) {
        rd_kafka_msg_t *rkm, *next;
        int index = 0;

        TAILQ_FOREACH_SAFE(rkm, &batch->rkmq_msgs, rkm_link, next) {
                const int taken = rd_kafka_msgq_len(refused);

                if (taken < result->record_errors_cnt && result->record_errors[taken].batch_index == index)
                        rd_kafka_msgq_enq(refused, rd_kafka_msgq_deq(batch, rkm, 1));
                index++;
        }
}

static void halve_batches(struct sluice_send_queue *state,
                          const rd_kafka_msgq_t *batch,
                          rd_kafka_resp_err_t err) {
        const rd_kafka_msg_t *rkm;
        size_t bytes = 0;

        RD_KAFKA_MSGQ_FOREACH(rkm, batch) {
                bytes += record_bytes(rkm);
        }
        state->max_batch_bytes  = bytes / 2;
        state->keep_limit_until = is_too_large(err) ? rd_clock() + KEEP_LIMIT_US : 0;
}

/* Fails the records for which Kafka has refused a batch, and puts the others back at the front of the
 * queue. If Kafka names none, batches are halved until they are accepted or have one record.
 * Returns false, and leaves the batch unchanged, if librdkafka must handle the error. */
rd_bool_t sluice_handle_refusal(rd_kafka_toppar_t *rktp,
                                rd_kafka_msgq_t *batch,
                                rd_kafka_resp_err_t err,
                                const rd_kafka_Produce_result_t *result) {
        struct sluice_send_queue *state = &rktp->rktp_send_queue;
        rd_kafka_msgq_t refused         = RD_KAFKA_MSGQ_INITIALIZER(refused);
        rd_kafka_msg_t *first           = rd_kafka_msgq_first(batch);
        const uint64_t first_msgid      = MSGID(first);

        if (!can_continue(rktp->rktp_rkt->rkt_rk, batch, err))
                return rd_false;

        rd_kafka_toppar_lock(rktp);
        dissolve_batch(rktp, first);
        if (rd_kafka_msgq_len(batch) == 1)
                rd_kafka_msgq_move(&refused, batch);
        else
                take_named(batch, result, &refused);
        if (RD_KAFKA_MSGQ_EMPTY(&refused))
                halve_batches(state, batch, err);
        /* Otherwise, a steady stream of invalid records would get into every attempt. */
        state->max_batch_records = rd_kafka_msgq_len(batch);
        prepend(rktp, batch);
        renumber(rktp, first_msgid);
        rd_kafka_toppar_unlock(rktp);

        rd_kafka_dr_msgq(rktp->rktp_rkt, &refused, err);
        return rd_true;
}

/* Returns for how long a partition with waiting records has had no leader that accepts them, or 0. A
 * leader that is only slow counts as available. */
static rd_ts_t unavailable_time(rd_kafka_toppar_t *rktp) {
        struct sluice_send_queue *state = &rktp->rktp_send_queue;
        rd_kafka_broker_t *leader       = rktp->rktp_broker;
        const rd_bool_t is_connected =
            leader && leader->rkb_source != RD_KAFKA_INTERNAL && rd_kafka_broker_is_up(leader);
        const rd_bool_t is_retrying = BATCH_END(rd_kafka_msgq_first(&rktp->rktp_msgq)) != 0;

        if (is_connected && !is_retrying)
                return 0;
        if (!state->unavailable_since || rd_clock() - state->unavailable_since > MAX_OUTAGE_US)
                state->unavailable_since = rd_clock();
        return rd_clock() - state->unavailable_since;
}

/* Moves records from a partition's queue to `withdrawn`. The caller holds the partition's lock. */
static void take_withdrawn(rd_kafka_toppar_t *rktp, withdraw_cb_t *is_withdrawn, rd_kafka_msgq_t *withdrawn) {
        rd_kafka_msgq_t *queue = &rktp->rktp_msgq;
        rd_kafka_msg_t *first  = rd_kafka_msgq_first(queue);
        /* Records have neither a partition nor a number until the topic's metadata arrive. */
        const rd_bool_t is_numbered = rktp->rktp_partition != RD_KAFKA_PARTITION_UA;
        rd_kafka_msg_t *rkm, *next;
        rd_ts_t unavailable_us;

        if (!first)
                return;
        /* The broker's thread holds later records right now, which could not be renumbered. */
        if (is_numbered && MSGID(first) + rd_kafka_msgq_len(queue) != rktp->rktp_msgid + 1)
                return;
        unavailable_us = is_numbered ? unavailable_time(rktp) : 0;

        TAILQ_FOREACH_SAFE(rkm, &queue->rkmq_msgs, rkm_link, next) {
                const rd_bool_t is_in_batch = is_numbered && MSGID(rkm) <= BATCH_END(first);

                if (may_be_stored(rkm) || (is_in_batch && may_be_stored(first)))
                        continue;
                if (!is_withdrawn(rkm->rkm_opaque, unavailable_us))
                        continue;
                if (is_in_batch)
                        dissolve_batch(rktp, first);
                rd_kafka_msgq_enq(withdrawn, rd_kafka_msgq_deq(queue, rkm, 1));
        }
        if (!is_numbered || RD_KAFKA_MSGQ_EMPTY(withdrawn))
                return;
        renumber(rktp, MSGID(first));
        /* Its thread may be waiting for the backoff of a withdrawn record. */
        if (rktp->rktp_broker)
                rd_kafka_broker_wakeup(rktp->rktp_broker, "records withdrawn");
}

static void withdraw_from(rd_kafka_toppar_t *rktp, withdraw_cb_t *is_withdrawn) {
        rd_kafka_msgq_t withdrawn = RD_KAFKA_MSGQ_INITIALIZER(withdrawn);

        rd_kafka_toppar_lock(rktp);
        take_withdrawn(rktp, is_withdrawn, &withdrawn);
        rd_kafka_toppar_unlock(rktp);
        rd_kafka_dr_msgq(rktp->rktp_rkt, &withdrawn, RD_KAFKA_RESP_ERR__INTR);
}

/* Offers the waiting records that no broker can have stored to the callback, in the order of each
 * partition. Those that it selects get a delivery report with the error _INTR. The callback runs under
 * librdkafka's locks. Only for idempotent producers without transactions. */
void sluice_withdraw(rd_kafka_t *rk, withdraw_cb_t *is_withdrawn) {
        rd_kafka_topic_t *rkt;
        int partition;

        rd_kafka_rdlock(rk);
        TAILQ_FOREACH(rkt, &rk->rk_topics, rkt_link) {
                rd_kafka_topic_rdlock(rkt);
                for (partition = 0; partition < rkt->rkt_partition_cnt; partition++)
                        withdraw_from(rkt->rkt_p[partition], is_withdrawn);
                if (rkt->rkt_ua)
                        withdraw_from(rkt->rkt_ua, is_withdrawn);
                rd_kafka_topic_rdunlock(rkt);
        }
        rd_kafka_rdunlock(rk);
}
