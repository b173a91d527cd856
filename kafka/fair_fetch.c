/* Makes the partitions of a consumer advance evenly.
 *
 * librdkafka puts the records of all partitions into one queue, in runs of up to half a megabyte.
 * When that queue has room again, the same few partitions fill it. Here, each partition keeps its
 * own queue:
 *
 *   broker --fetch--> queue of partition 0 --+
 *          --fetch--> queue of partition 1 --+--> sluice_poll: the partitions take turns
 *                     the consumer's events -+
 *
 * `queued.max.messages.kbytes` and `queued.min.messages` still limit all queues together. The
 * partitions with a backlog have equal shares of that limit, and a fetch refills each to its share.
 * If they do not all fit, for example because Kafka returns only whole batches, those that have
 * waited longest are fetched first.
 *
 * The *load* of a queue is its size in bytes, or its number of records scaled to the same limit if
 * that is more.
 *
 * All consumers of the process also share one limit for the memory of their records. A consumer
 * reads ahead only a part of what is free, but can always have MIN_MEMORY or one batch.
 */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"

/* More partitions wait for their turn. Smaller shares would make fetches inefficient, and spread a
 * poll over more partitions than the cursor of a transaction can hold. */
#define MAX_SHARES 128

/* A consumer reads ahead at most this part of the free memory. */
#define FREE_MEMORY_DIVISOR 32

/* Without this, a few consumers with large batches would limit all others to one batch at a time,
 * which may be one record. The node reserves it for each session, outside the shared limit. */
#define MIN_MEMORY (256 * 1024)

/* For fields that another thread changes, where a stale value only delays or resizes a fetch. */
#define PEEK(field) __atomic_load_n(&(field), __ATOMIC_RELAXED)

/* The reader is woken only after a whole response, so that it finds all partitions of it. */
static RD_TLS rd_bool_t is_in_response, is_wake_deferred;

static int64_t memory_limit = INT64_MAX, memory_used;

static struct sluice_consumer *consumer_of(rd_kafka_toppar_t *rktp) {
        return &rktp->rktp_rkt->rkt_rk->rk_sluice;
}

static int64_t load(const rd_kafka_conf_t *conf, int64_t records, int64_t bytes) {
        return RD_MAX(bytes, records * conf->queued_max_msg_bytes / conf->queued_min_msgs);
}

static int64_t queue_load(rd_kafka_q_t *rkq) {
        return load(&rkq->rkq_rk->rk_conf, PEEK(rkq->rkq_qlen), PEEK(rkq->rkq_qsize));
}

static int64_t memory(int64_t records, int64_t bytes) {
        return bytes + records * (int64_t)sizeof(rd_kafka_op_t);
}

/* Also true before the first response. */
static rd_bool_t has_backlog(rd_kafka_toppar_t *rktp) {
        int64_t end = PEEK(rktp->rktp_ls_offset);

        return end < 0 || PEEK(rktp->rktp_offsets.fetch_pos.offset) < end;
}

/* Whether the broker has records of the partition, or it is time to ask again. */
static rd_bool_t is_due(rd_kafka_toppar_t *rktp, rd_ts_t now) {
        rd_ts_t interval = rktp->rktp_rkt->rkt_rk->rk_conf.fetch_wait_max_ms * (rd_ts_t)1000;

        return has_backlog(rktp) || now - PEEK(rktp->rktp_sluice.fetched_at) >= interval;
}

struct totals {
        int64_t records;
        int64_t bytes;
        /* The partitions that have records here or in Kafka. */
        int busy;
        /* The lowest `served_at` of the empty partitions that wait for a fetch from another broker. */
        int64_t longest_waiting;
};

/* The consumer's lock must be held. */
static struct totals
add_up(struct sluice_consumer *consumer, const rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct totals totals = {.longest_waiting = INT64_MAX};
        rd_kafka_toppar_t *rktp;

        TAILQ_FOREACH(rktp, &consumer->started, rktp_sluice.started_link) {
                int records       = PEEK(rktp->rktp_fetchq->rkq_qlen);
                int64_t served_at = PEEK(rktp->rktp_sluice.served_at);

                totals.records += records;
                totals.bytes += PEEK(rktp->rktp_fetchq->rkq_qsize);
                totals.busy += records > 0 || has_backlog(rktp);
                if (records == 0 && PEEK(rktp->rktp_broker) != rkb &&
                    !RD_KAFKA_TOPPAR_IS_PAUSED(rktp) && is_due(rktp, now))
                        totals.longest_waiting = RD_MIN(totals.longest_waiting, served_at);
        }
        return totals;
}

/* Taking records */

static void wake(struct sluice_consumer *consumer) {
        mtx_lock(&consumer->lock);
        if (consumer->events)
                rd_kafka_q_yield(consumer->events);
        mtx_unlock(&consumer->lock);
}

/* Called when the queue of a partition is no longer empty, with its lock held. */
static void make_ready(rd_kafka_t *rk, void *opaque) {
        struct sluice_consumer *consumer   = &rk->rk_sluice;
        rd_kafka_toppar_t *rktp            = opaque, *first;
        struct sluice_partition *partition = &rktp->rktp_sluice;

        mtx_lock(&consumer->lock);
        first = TAILQ_FIRST(&consumer->ready);
        if (partition->is_started && !partition->is_ready) {
                partition->is_ready = rd_true;
                if (first && PEEK(partition->served_at) < PEEK(first->rktp_sluice.served_at)) {
                        TAILQ_INSERT_HEAD(&consumer->ready, rktp, rktp_sluice.ready_link);
                        consumer->turn_used = 0;
                } else
                        TAILQ_INSERT_TAIL(&consumer->ready, rktp, rktp_sluice.ready_link);
        }
        mtx_unlock(&consumer->lock);
        /* As in librdkafka, only a reader that has taken everything is woken. */
        if (first)
                return;
        if (is_in_response)
                is_wake_deferred = rd_true;
        else
                wake(consumer);
}

/* The consumer's lock must be held. */
static void remove_from_ready(struct sluice_consumer *consumer, rd_kafka_toppar_t *rktp) {
        if (!rktp->rktp_sluice.is_ready)
                return;
        if (TAILQ_FIRST(&consumer->ready) == rktp)
                consumer->turn_used = 0;
        TAILQ_REMOVE(&consumer->ready, rktp, rktp_sluice.ready_link);
        rktp->rktp_sluice.is_ready = rd_false;
}

static void mark_served(rd_kafka_toppar_t *rktp) {
        int64_t now = PEEK(consumer_of(rktp)->clock);

        __atomic_store_n(&rktp->rktp_sluice.served_at, now, __ATOMIC_RELAXED);
}

/* Takes a record or an error of the partition whose turn it is. */
static rd_kafka_op_t *take_in_turn(struct sluice_consumer *consumer) {
        rd_kafka_op_t *rko = NULL;

        while (!rko) {
                rd_kafka_toppar_t *rktp;
                rd_kafka_q_t *rkq;

                mtx_lock(&consumer->lock);
                if (!(rktp = TAILQ_FIRST(&consumer->ready))) {
                        mtx_unlock(&consumer->lock);
                        return NULL;
                }
                consumer->clock++;
                if (++consumer->turn_used >= consumer->turn_length) {
                        consumer->turn_used = 0;
                        TAILQ_REMOVE(&consumer->ready, rktp, rktp_sluice.ready_link);
                        TAILQ_INSERT_TAIL(&consumer->ready, rktp, rktp_sluice.ready_link);
                }
                rd_kafka_toppar_keep(rktp);
                mtx_unlock(&consumer->lock);

                /* As rd_kafka_queue_poll: drops outdated records, and passes transaction markers. */
                rkq = rktp->rktp_fetchq;
                rko = rd_kafka_q_pop_serve_maybe_consume(rkq, RD_POLL_NOWAIT, 0, RD_KAFKA_Q_CB_EVENT,
                                                         rd_kafka_poll_cb, NULL);
                if (rko) {
                        mark_served(rktp);
                } else {
                        rd_kafka_q_lock(rkq);
                        mtx_lock(&consumer->lock);
                        if (rkq->rkq_qlen == 0)
                                remove_from_ready(consumer, rktp);
                        mtx_unlock(&consumer->lock);
                        rd_kafka_q_unlock(rkq);
                }
                rd_kafka_toppar_destroy(rktp);
        }
        return rko;
}

/* An event without priority waits for as many records as were queued before it. Otherwise, records
 * that follow "all brokers are down" would suggest that a broker is back. */
static rd_bool_t is_event_due(struct sluice_consumer *consumer, rd_kafka_q_t *events) {
        rd_kafka_op_t *first;
        rd_bool_t is_waiting, is_urgent, is_over;

        if (!PEEK(events->rkq_qlen) && !PEEK(consumer->events_due))
                return rd_false;
        rd_kafka_q_lock(events);
        first      = TAILQ_FIRST(&events->rkq_q);
        is_waiting = first != NULL;
        is_urgent  = first && first->rko_prio > RD_KAFKA_PRIO_NORMAL;
        rd_kafka_q_unlock(events);

        mtx_lock(&consumer->lock);
        if (!is_waiting)
                consumer->events_due = 0;
        else if (!consumer->events_due)
                consumer->events_due = consumer->clock + add_up(consumer, NULL, 0).records;
        is_over = is_waiting && consumer->clock >= consumer->events_due;
        mtx_unlock(&consumer->lock);
        return is_urgent || is_over;
}

/* Replaces rd_kafka_queue_poll for the queue that sluice_open got. */
rd_kafka_event_t *sluice_poll(rd_kafka_queue_t *queue, int timeout_ms) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;
        rd_kafka_op_t *rko;
        rd_ts_t end;

        if (is_event_due(consumer, queue->rkqu_q) && (rko = rd_kafka_queue_poll(queue, 0)))
                return rko;
        if ((rko = take_in_turn(consumer)))
                return rko;
        end = rd_timeout_init(timeout_ms);
        do {
                /* `wake` ends this wait. */
                if ((rko = rd_kafka_queue_poll(queue, timeout_ms)) || (rko = take_in_turn(consumer)))
                        return rko;
                timeout_ms = rd_timeout_remains(end);
        } while (!rd_timeout_expired(timeout_ms));
        return NULL;
}

void sluice_set_turn_length(rd_kafka_queue_t *queue, int records) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;

        mtx_lock(&consumer->lock);
        consumer->turn_length = records;
        mtx_unlock(&consumer->lock);
}

/* Starting and stopping */

/* Must be called once with the consumer's queue, before a partition is assigned. */
void sluice_open(rd_kafka_queue_t *queue) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;

        mtx_init(&consumer->lock, mtx_plain);
        rd_atomic64_init(&consumer->memory, 0);
        rd_atomic64_init(&consumer->response_bytes, 0);
        TAILQ_INIT(&consumer->started);
        TAILQ_INIT(&consumer->ready);
        consumer->events      = queue->rkqu_q;
        consumer->turn_length = 1;
        consumer->is_enabled  = rd_true;
}

/* Must be called before the queue is destroyed. Drops all records, and nothing is fetched any more. */
void sluice_close(rd_kafka_queue_t *queue) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;
        rd_kafka_toppar_t *rktp;

        mtx_lock(&consumer->lock);
        consumer->events = NULL;
        while ((rktp = TAILQ_FIRST(&consumer->started))) {
                rd_kafka_toppar_keep(rktp);
                mtx_unlock(&consumer->lock);
                sluice_stop_partition(rktp);
                rd_kafka_toppar_destroy(rktp);
                mtx_lock(&consumer->lock);
        }
        mtx_unlock(&consumer->lock);
}

rd_bool_t sluice_start_partition(rd_kafka_toppar_t *rktp) {
        struct sluice_consumer *consumer = consumer_of(rktp);
        rd_kafka_q_t *rkq                = rktp->rktp_fetchq;
        rd_bool_t is_open;

        if (!consumer->is_enabled)
                return rd_false;
        mtx_lock(&consumer->lock);
        is_open = consumer->events != NULL;
        if (is_open && !rktp->rktp_sluice.is_started) {
                rktp->rktp_sluice.is_started = rd_true;
                rd_kafka_toppar_keep(rktp);
                TAILQ_INSERT_TAIL(&consumer->started, rktp, rktp_sluice.started_link);
        }
        mtx_unlock(&consumer->lock);

        rd_kafka_q_cb_event_enable(rkq, make_ready, rktp);
        rd_kafka_q_lock(rkq);
        if (rkq->rkq_qlen > 0)
                make_ready(rkq->rkq_rk, rktp);
        rd_kafka_q_unlock(rkq);
        return is_open;
}

/* The caller must have a reference to the partition. */
void sluice_stop_partition(rd_kafka_toppar_t *rktp) {
        struct sluice_consumer *consumer = consumer_of(rktp);
        rd_bool_t was_started;

        if (!consumer->is_enabled)
                return;
        rd_kafka_q_cb_event_enable(rktp->rktp_fetchq, NULL, NULL);
        mtx_lock(&consumer->lock);
        remove_from_ready(consumer, rktp);
        if ((was_started = rktp->rktp_sluice.is_started))
                TAILQ_REMOVE(&consumer->started, rktp, rktp_sluice.started_link);
        rktp->rktp_sluice.is_started = rd_false;
        mtx_unlock(&consumer->lock);
        rd_kafka_q_purge(rktp->rktp_fetchq);
        if (was_started)
                rd_kafka_toppar_destroy(rktp);
}

/* Memory */

void sluice_limit_memory(int64_t bytes) {
        __atomic_store_n(&memory_limit, bytes, __ATOMIC_RELAXED);
}

int64_t sluice_allowed_memory(void) {
        int64_t part = (PEEK(memory_limit) - PEEK(memory_used)) / FREE_MEMORY_DIVISOR;

        return RD_MAX(part, MIN_MEMORY);
}

/* What a response or a decompressed batch counts until its last record is destroyed. */
struct buffer_use {
        rd_kafka_buf_t *buffer;
        int64_t response_bytes;
        int64_t memory;
};

static void release_buffer(void *opaque) {
        struct buffer_use *use = opaque;

        if (use->response_bytes)
                rd_atomic64_sub(&use->buffer->rkbuf_rkb->rkb_rk->rk_sluice.response_bytes,
                                use->response_bytes);
        __atomic_sub_fetch(&memory_used, use->memory, __ATOMIC_RELAXED);
        rd_free(use);
}

/* Only requests use these fields otherwise. The callback runs when the buffer is freed. */
static struct buffer_use *use_of(rd_kafka_buf_t *buffer) {
        if (!buffer->rkbuf_make_opaque) {
                struct buffer_use *use = rd_calloc(1, sizeof(*use));

                use->buffer                       = buffer;
                buffer->rkbuf_make_opaque         = use;
                buffer->rkbuf_free_make_opaque_cb = release_buffer;
        }
        return buffer->rkbuf_make_opaque;
}

void sluice_count_records(rd_kafka_buf_t *buffer, int count) {
        struct buffer_use *use = use_of(buffer);
        int64_t more           = memory(count, use->memory ? 0 : buffer->rkbuf_totlen);

        use->memory += more;
        __atomic_add_fetch(&memory_used, more, __ATOMIC_RELAXED);
}

/* Fetching */

static int compare_ranks(const void *a, const void *b) {
        return RD_CMP(((const rd_kafka_toppar_t *)a)->rktp_sluice.rank,
                      ((const rd_kafka_toppar_t *)b)->rktp_sluice.rank);
}

/* Returns how many bytes to request so that the partition has its share. The latest response shows
 * how large its batches are, and how much they expand. Without one, `first_bytes` is the limit. */
static int32_t bytes_to_request(rd_kafka_toppar_t *rktp, int64_t first_bytes) {
        const struct sluice_partition *partition = &rktp->rktp_sluice;
        int64_t room    = RD_MAX(partition->share - queue_load(rktp->rktp_fetchq), 1);
        int64_t batches = partition->response.read_batches;
        int64_t bytes   = RD_MIN(room, first_bytes);

        if (batches > 0 && partition->response.read_load >= batches) {
                int64_t batch_bytes = partition->response.read_bytes / batches;
                int64_t batch_load  = partition->response.read_load / batches;

                /* The broker cuts the last batch off if it is a little larger than the others. */
                bytes = (room / batch_load + 1) * batch_bytes + batch_bytes / 8;
        }
        return (int32_t)RD_MAX(RD_MIN(bytes, rktp->rktp_fetch_msg_max_bytes), 1);
}

int sluice_plan_fetch(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_consumer *consumer = &rkb->rkb_rk->rk_sluice;
        const rd_kafka_conf_t *conf      = &rkb->rkb_rk->rk_conf;
        const int64_t allowed            = sluice_allowed_memory();
        const int64_t limit              = RD_MIN(conf->queued_max_msg_bytes, allowed);
        int64_t total, share, first_bytes;
        int i, with_backlog = 0, wait_ms = conf->fetch_wait_max_ms;
        rd_bool_t is_open, has_left_out = rd_false, has_due = rd_false;
        struct totals totals;
        rd_kafka_toppar_t *rktp;
        rd_list_t selected;

        mtx_lock(&consumer->lock);
        is_open = consumer->events != NULL;
        totals  = add_up(consumer, rkb, now);
        mtx_unlock(&consumer->lock);
        total = load(conf, totals.records, totals.bytes);
        if (!is_open || total >= limit || memory(totals.records, totals.bytes) >= allowed ||
            (total > 0 && rd_atomic64_get(&consumer->response_bytes) >= limit + conf->fetch_max_bytes))
                return -1;
        share = limit / RD_MAX(RD_MIN(totals.busy, MAX_SHARES), 1);

        rd_list_init(&selected, rkb->rkb_active_toppar_cnt, NULL);
        CIRCLEQ_FOREACH(rktp, &rkb->rkb_active_toppars, rktp_activelink) {
                int64_t rank = rktp->rktp_sluice.rank = PEEK(rktp->rktp_sluice.served_at);
                /* Only in the second half of the limit, because the other broker may be down. */
                rd_bool_t must_yield = total >= limit / 2 && totals.longest_waiting < rank;

                if (must_yield || queue_load(rktp->rktp_fetchq) > share * 3 / 4) {
                        has_left_out = rd_true;
                        continue;
                }
                has_due |= is_due(rktp, now);
                with_backlog += has_backlog(rktp);
                rd_list_add(&selected, rktp);
        }
        /* A broker has one fetch at a time, and those that are left out will soon need theirs. */
        if (has_left_out)
                wait_ms = has_due ? RD_MIN(wait_ms, conf->fetch_queue_backoff_ms) : -1;

        if (wait_ms >= 0) {
                /* rd_kafka_toppar_fetch_decide adds the others again. */
                while (!CIRCLEQ_EMPTY(&rkb->rkb_active_toppars))
                        rd_kafka_broker_active_toppar_del(
                            rkb, CIRCLEQ_FIRST(&rkb->rkb_active_toppars), "planning a fetch");
                /* The broker fills the response in this order, and the first batch always fits. */
                rd_list_sort(&selected, compare_ranks);
                first_bytes = conf->fetch_max_bytes / RD_MAX(RD_MIN(with_backlog, MAX_SHARES), 1);
                RD_LIST_FOREACH(rktp, &selected, i) {
                        rktp->rktp_sluice.fetched_at = now;
                        rktp->rktp_sluice.share      = share;
                        rktp->rktp_sluice.max_bytes  = bytes_to_request(rktp, first_bytes);
                        rd_kafka_broker_active_toppar_add(rkb, rktp, "planned");
                }
        }
        rd_list_destroy(&selected);
        return wait_ms;
}

void sluice_begin_response(rd_kafka_buf_t *response) {
        struct sluice_consumer *consumer = &response->rkbuf_rkb->rkb_rk->rk_sluice;
        struct totals totals;

        if (!consumer->is_enabled)
                return;
        is_in_response                   = rd_true;
        use_of(response)->response_bytes = response->rkbuf_totlen;
        rd_atomic64_add(&consumer->response_bytes, response->rkbuf_totlen);

        mtx_lock(&consumer->lock);
        totals = add_up(consumer, NULL, 0);
        mtx_unlock(&consumer->lock);
        rd_atomic64_set(&consumer->memory, memory(totals.records, totals.bytes));
}

void sluice_end_response(rd_kafka_t *rk) {
        if (is_wake_deferred)
                wake(&rk->rk_sluice);
        is_in_response = is_wake_deferred = rd_false;
}

void sluice_begin_records(rd_kafka_toppar_t *rktp, size_t bytes) {
        /* A session waits for the first records of all partitions before it buffers them. */
        if (is_in_response && rktp->rktp_sluice.response.bytes == 0)
                is_wake_deferred = rd_true;
        memset(&rktp->rktp_sluice.response, 0, sizeof(rktp->rktp_sluice.response));
        rktp->rktp_sluice.response.bytes = (int64_t)bytes;
}

rd_bool_t sluice_end_batch(rd_kafka_toppar_t *rktp, rd_kafka_q_t *parsed, size_t bytes_left) {
        struct sluice_partition *partition = &rktp->rktp_sluice;
        int64_t parsed_memory              = memory(parsed->rkq_qlen, parsed->rkq_qsize);

        if (!consumer_of(rktp)->is_enabled)
                return rd_false;
        rd_atomic64_add(&consumer_of(rktp)->memory, parsed_memory - partition->response.read_memory);
        partition->response.read_memory = parsed_memory;
        partition->response.read_bytes  = partition->response.bytes - (int64_t)bytes_left;
        partition->response.read_load   = queue_load(parsed);
        partition->response.read_batches++;
        return parsed->rkq_qlen > 0 &&
               queue_load(parsed) + queue_load(rktp->rktp_fetchq) >= partition->share;
}

void sluice_end_records(rd_kafka_toppar_t *rktp, int count) {
        struct sluice_consumer *consumer = consumer_of(rktp);
        rd_bool_t is_started;

        if (!consumer->is_enabled)
                return;
        /* Otherwise, a partition with only aborted records would stay first in every fetch. */
        if (count == 0)
                mark_served(rktp);
        /* Nobody takes records that arrive after the stop, and they would keep their response. The
         * partition's lock keeps it from being fetched again meanwhile. */
        rd_kafka_toppar_lock(rktp);
        mtx_lock(&consumer->lock);
        is_started = rktp->rktp_sluice.is_started;
        mtx_unlock(&consumer->lock);
        if (!is_started)
                rd_kafka_q_purge(rktp->rktp_fetchq);
        rd_kafka_toppar_unlock(rktp);
}
