/* Makes the partitions of a consumer advance evenly.
 *
 * librdkafka puts the records of all partitions into one queue, in runs of up to half a megabyte.
 * When that queue has capacity again, the same few partitions fill it. Here, each partition keeps its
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
 * Except for the first one in a response, Kafka returns nothing for a partition that asks for less
 * than its next batch. So each asks for at least that batch, even if only a few then fit. Kafka cuts
 * the records off at the requested size, so their end usually shows the length of the next batch.
 *
 * The *load* of a queue is its size in bytes, or its number of records scaled to the same limit if
 * that is more.
 *
 * All consumers of the process also share one limit for their memory. What the consumers themselves
 * leave of it is the *pool* for records. A consumer reads ahead only a part of what is free there.
 *
 * A round trip brings at most one response, so the configured limits starve a fast reader of a distant
 * broker. Each time a reader has waited for a backlog there, the *scale* of its limits doubles. It is
 * halved for each second without such a wait, and falls back to 1 while half of the pool is in use.
 *
 * A fetch needs a *permit*, which reserves enough for one batch until the response is read. With a
 * known backlog, it waits for one before it is sent, first come, first served. Other fetches may stay
 * at the broker for seconds, so they ask when their response begins. If they get none, SMALL_BYTES
 * are still read, and a longer response is discarded as it arrives. While fetches wait, records are
 * dropped that their reader has left for HOLD_TIME.
 *
 * A frozen broker would keep its permits until their requests time out, and could take all of them.
 * So a permit is *overdue* when nothing has arrived for OVERDUE_TIME. It *lends* the pool what it has
 * not allocated, and a response that still comes is discarded if it cannot get that back. Its broker is
 * *silent* until it answers a fetch that has a permit. A silent broker gets few further permits, unless
 * half of the pool is free. A broker that responds in time can use the whole pool.
 *
 * A *large* batch must also reserve its bytes before they are allocated. It gets them if they are
 * free in half of the pool, or if no other large batch is in memory:
 *
 *   refused --> waits, oldest first --> fetched again --> read --> freed with its last record
 *                    ^                                      |
 *                    +---- dropped after HOLD_TIME, if others wait
 */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"

/* More partitions wait for their turn. Smaller shares would make fetches inefficient, and spread a
 * poll over more partitions than the cursor of a transaction can hold. */
#define MAX_SHARES 128

/* A consumer reads ahead at most this part of the free memory. */
#define FREE_MEMORY_DIVISOR 32

/* How often the scale can double, and after how many microseconds without a wait it is halved. */
#define MAX_DOUBLINGS 3
#define SCALE_TIME (1000 * 1000)

/* A broker is near once a fetch response has begun within so many microseconds. Its reader waits for
 * the transfer and not for the round trip, so larger responses would only cost page faults. */
#define NEAR_TIME 2000

/* What a fetch response needs beside its records. librdkafka's configuration has the same margin. */
#define RESPONSE_OVERHEAD 512

/* The least that a consumer with a permit reads ahead. Less would make fetches inefficient. */
#define MIN_MEMORY (256 * 1024)

/* The memory of a consumer with three brokers, and with the records that need no permit. */
#define CONSUMER_BYTES (512 * 1024)
const int64_t SLUICE_CONSUMER_BYTES = CONSUMER_BYTES;

/* Without a permit, this limits each of a response, a decompressed batch and its records. So a
 * consumer with few records does not wait for those with a backlog. */
#define SMALL_BYTES (16 * 1024)
const int64_t SLUICE_SMALL_BYTES = SMALL_BYTES;

/* What is read of a discarded response. It includes the tags of the header. */
#define DISCARDED_BYTES 64

/* In all formats, a batch begins with its offset, and with the length of what follows these two. */
#define BATCH_PREFIX_BYTES 12
#define BATCH_LENGTH_POSITION 8

/* A batch with more bytes is large. Producers stay below this by default. */
#define LARGE_BATCH (1024 * 1024)
const int64_t SLUICE_LARGE_BATCH = LARGE_BATCH;

/* What a permit reserves beside the response: a decompressed batch, and its records. */
#define READ_BYTES (2 * LARGE_BATCH)
/* Kafka returns a whole batch, however little was requested. */
#define PERMIT_BYTES (LARGE_BATCH + READ_BYTES)

/* The pool has this size even if there are too many consumers, so that all of them advance. */
#define MIN_POOL (8 * 1024 * 1024)

/* A broker responds at once to a fetch of a backlog. If all permits are with a frozen one, the others
 * wait for this many microseconds. */
#define OVERDUE_TIME (500 * 1000)
/* The permits of a silent broker. With only one, a single broken connection would stop all others. */
#define SILENT_BYTES (2 * PERMIT_BYTES)

/* How long a partition may keep records while others wait, in microseconds. A large batch loses its
 * place if it has not asked for this long. */
#define HOLD_TIME (2 * 1000 * 1000)
/* The same before the reader has come for them. A busy reader would otherwise never get any. */
#define UNSEEN_HOLD_TIME (15 * HOLD_TIME)

/* How often a consumer plans a fetch while nobody takes its records, or while it waits for a permit.
 * It must be less than HOLD_TIME. */
#define STALLED_BACKOFF_MS 1000

/* For fields that another thread changes, where a stale value only delays or resizes a fetch. */
#define PEEK(field) __atomic_load_n(&(field), __ATOMIC_RELAXED)
#define POKE(field, value) __atomic_store_n(&(field), value, __ATOMIC_RELAXED)

/* The reader is woken only after a whole response, so that it finds all partitions of it. */
static RD_TLS rd_bool_t is_in_response, is_wake_deferred;
/* Whether this thread reads a response that has no permit. */
static RD_TLS rd_bool_t lacks_permit;

/* The partition whose batch this thread reads, and what that batch has reserved. */
static RD_TLS struct {
        rd_kafka_toppar_t *rktp;
        int64_t reserved;
        rd_bool_t is_refused;
} batch;

/* `memory_used` counts permits and records, except for the large batches in `large_used`. */
static int64_t memory_limit = INT64_MAX, consumer_count, memory_used, large_used;

/* The brokers that wait for a permit. Only the lock of a broker's ops follows this one. */
static pthread_mutex_t permit_lock = PTHREAD_MUTEX_INITIALIZER;
static TAILQ_HEAD(, rd_kafka_broker_s) waiting = TAILQ_HEAD_INITIALIZER(waiting);
static int waiting_count;

/* What all consumers know about one broker of Kafka. Guarded by the lock of permits, and never freed. */
struct sluice_broker {
        SLIST_ENTRY(sluice_broker) link;
        int32_t id;
        /* The sum of its permits, including what they have lent. */
        int64_t permit_bytes;
        rd_bool_t is_silent;
};
static SLIST_HEAD(, sluice_broker) brokers = SLIST_HEAD_INITIALIZER(brokers);

/* The large batch that has waited longest. Reservations need the lock, and no other one follows it. */
static pthread_mutex_t large_lock = PTHREAD_MUTEX_INITIALIZER;
static rd_ts_t first_waiting_since, first_waiting_until;

static struct sluice_consumer *consumer_of(rd_kafka_toppar_t *rktp) {
        return &rktp->rktp_rkt->rkt_rk->rk_sluice;
}

static void add(int64_t *counter, int64_t change) {
        __atomic_add_fetch(counter, change, __ATOMIC_RELAXED);
}

/* Is cheap enough to be called for each record. */
static time_t monotonic_seconds(void) {
#ifdef CLOCK_MONOTONIC_COARSE
        struct timespec now;

        clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
        return now.tv_sec;
#else
        return rd_clock() / 1000000;
#endif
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
        rd_bool_t has_backlog;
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
                totals.has_backlog |= has_backlog(rktp) && !RD_KAFKA_TOPPAR_IS_PAUSED(rktp);
                if (records == 0 && PEEK(rktp->rktp_broker) != rkb &&
                    !RD_KAFKA_TOPPAR_IS_PAUSED(rktp) && is_due(rktp, now))
                        totals.longest_waiting = RD_MIN(totals.longest_waiting, served_at);
        }
        return totals;
}

/* The consumer's lock must be held. */
static void set_scale(struct sluice_consumer *consumer, int64_t doublings, rd_ts_t now) {
        POKE(consumer->doublings, doublings);
        POKE(consumer->taken_load, 0);
        consumer->scaled_at = now;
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
                        consumer->quantum_used = 0;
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
                consumer->quantum_used = 0;
        TAILQ_REMOVE(&consumer->ready, rktp, rktp_sluice.ready_link);
        rktp->rktp_sluice.is_ready = rd_false;
}

static void mark_served(rd_kafka_toppar_t *rktp) {
        POKE(rktp->rktp_sluice.served_at, PEEK(consumer_of(rktp)->clock));
}

/* Takes the partition's first item if it is a record. That is the usual case, and needs none of the
 * three clock reads of librdkafka's function. The consumer's lock must be held. */
static rd_kafka_op_t *try_take_record(rd_kafka_toppar_t *rktp) {
        rd_kafka_q_t *rkq = rktp->rktp_fetchq;
        rd_kafka_op_t *rko;

        /* To wait would violate the order of the locks. */
        if (mtx_trylock(&rkq->rkq_lock) != thrd_success)
                return NULL;
        rko = TAILQ_FIRST(&rkq->rkq_q);
        if (rko && rko->rko_type == RD_KAFKA_OP_FETCH && !rd_kafka_op_is_ctrl_msg(rko) &&
            !rd_kafka_op_version_outdated(rko, 0)) {
                rd_kafka_q_deq0(rkq, rko);
                rko->rko_evtype = RD_KAFKA_EVENT_FETCH;
                mark_served(rktp);
                add(&consumer_of(rktp)->taken_load, load(&rkq->rkq_rk->rk_conf, 1, rko->rko_len));
        } else
                rko = NULL;
        mtx_unlock(&rkq->rkq_lock);
        return rko;
}

/* Takes a record or an error of the partition whose turn it is. */
static rd_kafka_op_t *take_in_turn(struct sluice_consumer *consumer) {
        const time_t now   = monotonic_seconds();
        rd_kafka_op_t *rko = NULL;

        while (!rko) {
                rd_kafka_toppar_t *rktp;
                rd_kafka_q_t *rkq;
                rd_bool_t was_stalled;

                mtx_lock(&consumer->lock);
                if (!(rktp = TAILQ_FIRST(&consumer->ready))) {
                        consumer->has_run_dry = rd_true;
                        mtx_unlock(&consumer->lock);
                        return NULL;
                }
                POKE(consumer->clock, consumer->clock + 1);
                if (++consumer->quantum_used >= consumer->quantum) {
                        consumer->quantum_used = 0;
                        TAILQ_REMOVE(&consumer->ready, rktp, rktp_sluice.ready_link);
                        TAILQ_INSERT_TAIL(&consumer->ready, rktp, rktp_sluice.ready_link);
                }
                if (consumer->polled_at == now && (rko = try_take_record(rktp))) {
                        mtx_unlock(&consumer->lock);
                        return rko;
                }
                consumer->polled_at  = now;
                was_stalled          = consumer->is_stalled;
                consumer->is_stalled = rd_false;
                rd_kafka_toppar_keep(rktp);
                mtx_unlock(&consumer->lock);
                if (was_stalled)
                        rd_kafka_all_brokers_wakeup(rktp->rktp_rkt->rkt_rk, RD_KAFKA_BROKER_STATE_UP,
                                                    "records are taken again");

                /* As rd_kafka_queue_poll: drops outdated records, and passes transaction markers. */
                rkq = rktp->rktp_fetchq;
                rko = rd_kafka_q_pop_serve_maybe_consume(rkq, RD_POLL_NOWAIT, 0, RD_KAFKA_Q_CB_EVENT,
                                                         rd_kafka_poll_cb, NULL);
                if (rko) {
                        mark_served(rktp);
                        add(&consumer->taken_load, load(&rkq->rkq_rk->rk_conf, 1, rko->rko_len));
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
                POKE(consumer->events_due, 0);
        else if (!consumer->events_due)
                POKE(consumer->events_due, consumer->clock + add_up(consumer, NULL, 0).records);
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

void sluice_set_quantum(rd_kafka_queue_t *queue, int records) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;

        mtx_lock(&consumer->lock);
        consumer->quantum = records;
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
        consumer->quantum = 1;
        consumer->is_enabled  = rd_true;
        add(&consumer_count, 1);
}

/* Must be called before the queue is destroyed. Drops all records, and nothing is fetched any more. */
void sluice_close(rd_kafka_queue_t *queue) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;
        rd_kafka_toppar_t *rktp;

        add(&consumer_count, -1);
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
                /* A reader of short ranges would drop most of what it has read ahead. */
                set_scale(consumer, 0, rd_clock());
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

static int64_t pool(void) {
        return RD_MAX(PEEK(memory_limit) - PEEK(consumer_count) * CONSUMER_BYTES, 0);
}

/* A large batch that exceeds its half of the pool does not stop the other consumers. */
static int64_t ordinary_limit(void) {
        const int64_t bytes = pool(), large = PEEK(large_used);

        return RD_MAX(bytes - RD_MIN(large, bytes / 2), MIN_POOL);
}

static int64_t free_memory(void) {
        return ordinary_limit() - PEEK(memory_used);
}

static rd_bool_t is_half_free(void) {
        return free_memory() >= ordinary_limit() / 2;
}

/* Returns whether fetches wait for memory, and not only for a silent broker. */
static rd_bool_t is_contended(void) {
        return PEEK(waiting_count) > 0 && free_memory() < PERMIT_BYTES;
}

int64_t sluice_allowed_memory(void) {
        const int64_t part = free_memory() / FREE_MEMORY_DIVISOR;

        return lacks_permit ? SMALL_BYTES : RD_MAX(part, MIN_MEMORY);
}

int64_t sluice_scaled(rd_kafka_t *rk, int64_t bytes) {
        return bytes << PEEK(rk->rk_sluice.doublings);
}

/* Adapts the scale to the reader, before a fetch from this broker. The consumer's lock must be held. */
static void adapt_scale(rd_kafka_broker_t *rkb, rd_bool_t has_backlog, rd_ts_t now) {
        rd_kafka_t *rk                   = rkb->rkb_rk;
        struct sluice_consumer *consumer = &rk->rk_sluice;
        const int64_t limit              = sluice_scaled(rk, rk->rk_conf.queued_max_msg_bytes);
        const int64_t halvings           = (now - consumer->scaled_at) / SCALE_TIME;
        rd_bool_t has_waited             = rd_false;

        if (!rkb->rkb_is_near) {
                /* A seek or a pause empties the queues too, so the reader must have taken the records. */
                has_waited =
                    consumer->has_run_dry && has_backlog && PEEK(consumer->taken_load) >= limit / 4;
                consumer->has_run_dry = rd_false;
        }
        if (!is_half_free())
                set_scale(consumer, 0, now);
        else if (has_waited)
                set_scale(consumer, RD_MIN(consumer->doublings + 1, MAX_DOUBLINGS), now);
        else if (halvings > 0)
                set_scale(consumer, RD_MAX(consumer->doublings - halvings, 0), now);
}

/* Returns the size up to which a batch needs no reservation of its own. */
static int64_t max_ordinary_batch(void) {
        return lacks_permit ? SMALL_BYTES : LARGE_BATCH;
}

int64_t sluice_max_records(void) {
        return RD_MAX(sluice_allowed_memory(), max_ordinary_batch()) / (int64_t)sizeof(rd_kafka_op_t);
}

/* The functions from here to `grant_permits` need the lock of permits. */
static struct sluice_broker *broker_of(rd_kafka_broker_t *rkb) {
        struct sluice_broker *broker = rkb->rkb_permit.broker;

        if (broker)
                return broker;
        SLIST_FOREACH(broker, &brokers, link)
                if (broker->id == rkb->rkb_nodeid)
                        break;
        if (!broker) {
                broker     = rd_calloc(1, sizeof(*broker));
                broker->id = rkb->rkb_nodeid;
                SLIST_INSERT_HEAD(&brokers, broker, link);
        }
        rkb->rkb_permit.broker = broker;
        return broker;
}

static void set_lent(struct sluice_permit *permit, int64_t bytes) {
        add(&memory_used, permit->lent_bytes - bytes);
        permit->lent_bytes = bytes;
}

static void set_permit(rd_kafka_broker_t *rkb, int64_t bytes) {
        const int64_t change = bytes - rkb->rkb_permit.bytes;

        broker_of(rkb)->permit_bytes += change;
        add(&memory_used, change);
        POKE(rkb->rkb_permit.bytes, bytes);
}

static void set_waiting(rd_kafka_broker_t *rkb, rd_bool_t is_waiting) {
        struct sluice_consumer *consumer = &rkb->rkb_rk->rk_sluice;
        const int change                 = is_waiting ? 1 : -1;

        if (rkb->rkb_permit.is_waiting == is_waiting)
                return;
        if (is_waiting)
                TAILQ_INSERT_TAIL(&waiting, rkb, rkb_permit.link);
        else
                TAILQ_REMOVE(&waiting, rkb, rkb_permit.link);
        POKE(rkb->rkb_permit.is_waiting, is_waiting);
        POKE(consumer->waiting_count, consumer->waiting_count + change);
        POKE(waiting_count, waiting_count + change);
}

/* What a slow broker has lent does not get it more fetches than the pool could take. */
static rd_bool_t may_get_permit(const struct sluice_broker *broker) {
        const int64_t limit = broker->is_silent && !is_half_free() ? SILENT_BYTES : ordinary_limit();

        return broker->permit_bytes + PERMIT_BYTES <= limit;
}

static void grant_permits(void) {
        rd_kafka_broker_t *rkb, *next;

        TAILQ_FOREACH_SAFE(rkb, &waiting, rkb_permit.link, next) {
                if (free_memory() < PERMIT_BYTES)
                        break;
                if (!may_get_permit(broker_of(rkb)))
                        continue;
                set_waiting(rkb, rd_false);
                set_permit(rkb, PERMIT_BYTES);
                if (!thrd_is_current(rkb->rkb_thread))
                        rd_kafka_broker_wakeup(rkb, "memory is free");
        }
}

/* Returns whether the broker has a permit. If not, it waits for one. */
static rd_bool_t request_permit(rd_kafka_broker_t *rkb) {
        rd_bool_t has_permit;

        rkb->rkb_permit.is_requested = rd_true;
        pthread_mutex_lock(&permit_lock);
        set_waiting(rkb, !rkb->rkb_permit.bytes);
        grant_permits();
        has_permit = rkb->rkb_permit.bytes > 0;
        pthread_mutex_unlock(&permit_lock);
        return has_permit;
}

/* Also ends the wait for one. */
static void release_permit(rd_kafka_broker_t *rkb) {
        rkb->rkb_permit.due_at       = 0;
        rkb->rkb_permit.is_receiving = rd_false;
        pthread_mutex_lock(&permit_lock);
        set_waiting(rkb, rd_false);
        set_lent(&rkb->rkb_permit, 0);
        set_permit(rkb, 0);
        grant_permits();
        pthread_mutex_unlock(&permit_lock);
}

/* Lends the memory of a fetch's permit if it is overdue. Returns when to check it again. */
static rd_ts_t lend_if_overdue(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_permit *permit = &rkb->rkb_permit;
        const size_t received        = rkb->rkb_recv_buf ? rd_buf_len(&rkb->rkb_recv_buf->rkbuf_buf) : 0;

        if (permit->lent_bytes)
                return RD_TS_MAX;
        if (!permit->due_at || received != permit->received_bytes) {
                permit->due_at         = now + OVERDUE_TIME;
                permit->received_bytes = received;
        }
        if (now < permit->due_at)
                return permit->due_at;
        pthread_mutex_lock(&permit_lock);
        broker_of(rkb)->is_silent = rd_true;
        set_lent(permit, permit->is_receiving ? READ_BYTES : permit->bytes);
        grant_permits();
        pthread_mutex_unlock(&permit_lock);
        return RD_TS_MAX;
}

/* Gives a permit the size for a response that has arrived, and takes back what it has lent. Only one
 * response at a time can exceed the pool with that, or by being large. The others lose their permits.
 * The lock of permits must be held. */
static void renew_permit(rd_kafka_broker_t *rkb, int64_t bytes, rd_bool_t is_large) {
        struct sluice_permit *permit = &rkb->rkb_permit;
        const rd_bool_t is_lost      = (is_large || permit->lent_bytes) && free_memory() < 0;

        permit->due_at            = 0;
        broker_of(rkb)->is_silent = rd_false;
        set_permit(rkb, is_lost ? 0 : bytes);
        set_lent(permit, 0);
        grant_permits();
}

/* Adds memory of records that are not large. `bytes` is negative when it is freed. */
void sluice_count_memory(int64_t bytes) {
        add(&memory_used, bytes);
        if (bytes < 0 && PEEK(waiting_count) > 0 && free_memory() >= PERMIT_BYTES) {
                pthread_mutex_lock(&permit_lock);
                grant_permits();
                pthread_mutex_unlock(&permit_lock);
        }
}

/* As sluice_count_memory, for large batches or records. */
void sluice_count_large(int64_t bytes) {
        add(&large_used, bytes);
}

/* Returns whether fetches wait for a permit, or soon will. */
int sluice_is_memory_short(void) {
        return is_contended() || free_memory() < ordinary_limit() / 8;
}

/* Returns whether a large batch waits for memory. */
int sluice_is_memory_wanted(void) {
        return rd_clock() < PEEK(first_waiting_until);
}

/* Returns whether a fetch or a large batch of this consumer waits for memory. */
int sluice_awaits_memory(rd_kafka_queue_t *queue) {
        struct sluice_consumer *consumer = &queue->rkqu_rk->rk_sluice;
        rd_bool_t is_waiting             = rd_false;
        rd_kafka_toppar_t *rktp;

        if (PEEK(consumer->waiting_count) > 0 && is_contended())
                return rd_true;
        if (!sluice_is_memory_wanted())
                return rd_false;
        mtx_lock(&consumer->lock);
        TAILQ_FOREACH(rktp, &consumer->started, rktp_sluice.started_link)
                is_waiting |= PEEK(rktp->rktp_sluice.wanted) && !RD_KAFKA_TOPPAR_IS_PAUSED(rktp);
        mtx_unlock(&consumer->lock);
        return is_waiting;
}

/* Returns whether a batch that has `reserved` bytes can have `wanted`. If not, it waits. The lock of
 * large batches must be held. */
static rd_bool_t is_admitted(struct sluice_partition *partition, int64_t reserved, int64_t wanted) {
        const rd_ts_t now   = rd_clock();
        const rd_ts_t since = partition->waiting_since ? partition->waiting_since : now;
        rd_bool_t is_first  = now >= first_waiting_until || since <= first_waiting_since;
        const int64_t large = PEEK(large_used) + wanted - reserved;
        rd_bool_t is_free   = large <= pool() / 2 && large <= pool() - PEEK(memory_used);

        if (is_first && (is_free || PEEK(large_used) == reserved)) {
                POKE(partition->wanted, 0);
                return rd_true;
        }
        partition->waiting_since = since;
        POKE(partition->wanted, wanted);
        if (is_first) {
                first_waiting_since = since;
                POKE(first_waiting_until, now + HOLD_TIME);
        }
        return rd_false;
}

rd_bool_t sluice_reserve(size_t bytes) {
        int64_t wanted;

        if (!batch.rktp)
                return rd_true;
        if (bytes > (size_t)batch.rktp->rktp_rkt->rkt_rk->rk_conf.recv_max_msg_size)
                return rd_false;
        if ((int64_t)bytes <= RD_MAX(batch.reserved, max_ordinary_batch()))
                return rd_true;
        if (lacks_permit) {
                batch.is_refused = rd_true;
                return rd_false;
        }
        /* Rounded up, because gzip asks in small steps. */
        wanted = RD_ROUNDUP((int64_t)bytes, LARGE_BATCH);
        pthread_mutex_lock(&large_lock);
        batch.is_refused = !is_admitted(&batch.rktp->rktp_sluice, batch.reserved, wanted);
        if (!batch.is_refused) {
                sluice_count_large(wanted - batch.reserved);
                batch.reserved = wanted;
        }
        pthread_mutex_unlock(&large_lock);
        return !batch.is_refused;
}

rd_bool_t sluice_is_refused(void) {
        return batch.is_refused;
}

size_t sluice_limit_guess(size_t too_small, size_t guess) {
        size_t max;

        if (!batch.rktp)
                return guess;
        max = (size_t)batch.rktp->rktp_rkt->rkt_rk->rk_conf.recv_max_msg_size;
        if (too_small < (size_t)max_ordinary_batch())
                guess = RD_MIN(guess, (size_t)max_ordinary_batch());
        return too_small < max ? RD_MIN(guess, max) : guess;
}

/* Returns whether the partition's next batch would be refused again. */
static rd_bool_t awaits_memory(struct sluice_partition *partition) {
        if (partition->wanted) {
                pthread_mutex_lock(&large_lock);
                is_admitted(partition, 0, partition->wanted);
                pthread_mutex_unlock(&large_lock);
        }
        return partition->wanted > 0;
}

static void stop_waiting(struct sluice_partition *partition) {
        if (!partition->waiting_since)
                return;
        pthread_mutex_lock(&large_lock);
        if (first_waiting_since == partition->waiting_since)
                POKE(first_waiting_until, 0);
        pthread_mutex_unlock(&large_lock);
        partition->waiting_since = 0;
}

static void release_reservation(void) {
        if (!batch.reserved)
                return;
        /* The batch has had its turn, even if it could not be read. */
        if (!batch.is_refused)
                stop_waiting(&batch.rktp->rktp_sluice);
        sluice_count_large(-batch.reserved);
        batch.reserved = 0;
}

/* Drops the partition's records, so that they are fetched again. The response to an earlier fetch is
 * discarded, see 35-late-fetch-response.patch. */
static void drop_records(rd_kafka_toppar_t *rktp) {
        rd_kafka_q_t *rkq = rktp->rktp_fetchq;
        rd_kafka_op_t *rko;

        rd_kafka_q_lock(rkq);
        TAILQ_FOREACH(rko, &rkq->rkq_q, rko_link)
                if (rko->rko_type == RD_KAFKA_OP_FETCH &&
                    rko->rko_version == rktp->rktp_fetch_version)
                        break;
        /* After this error, the fetcher has stopped, and would not report it again. */
        if (rko && TAILQ_LAST(&rkq->rkq_q, rd_kafka_op_tailq)->rko_err !=
                       RD_KAFKA_RESP_ERR__AUTO_OFFSET_RESET) {
                rktp->rktp_offsets.fetch_pos = RD_KAFKA_FETCH_POS(
                    rko->rko_u.fetch.rkm.rkm_offset, rko->rko_u.fetch.rkm.rkm_u.consumer.leader_epoch);
                rktp->rktp_offsets.eof_offset = RD_KAFKA_OFFSET_INVALID;
                rd_kafka_q_purge0(rkq, RD_DONT_LOCK);
        }
        rd_kafka_q_unlock(rkq);
        rktp->rktp_sluice.held_since = rktp->rktp_sluice.large_read_at = 0;
}

static rd_bool_t must_drop(rd_kafka_toppar_t *rktp, rd_ts_t now) {
        struct sluice_partition *partition = &rktp->rktp_sluice;

        if (!partition->held_since)
                return rd_false;
        if (!partition->is_seen && PEEK(consumer_of(rktp)->clock) != partition->read_clock) {
                partition->is_seen    = rd_true;
                partition->held_since = now;
        }
        if (is_contended() &&
            now - partition->held_since >= (partition->is_seen ? HOLD_TIME : UNSEEN_HOLD_TIME))
                return rd_true;
        return now < PEEK(first_waiting_until) && partition->large_read_at &&
               now - partition->large_read_at >= HOLD_TIME;
}

/* What a response or a decompressed batch counts until its last record is destroyed. */
struct buffer_use {
        rd_kafka_buf_t *buffer;
        int64_t response_bytes;
        int64_t memory;
        /* The buffer's own bytes are here instead if it has a large batch. */
        int64_t large_bytes;
};

static void release_buffer(void *opaque) {
        struct buffer_use *use = opaque;

        if (use->response_bytes)
                rd_atomic64_sub(&use->buffer->rkbuf_rkb->rkb_rk->rk_sluice.response_bytes,
                                use->response_bytes);
        sluice_count_large(-use->large_bytes);
        sluice_count_memory(-use->memory);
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
        const int64_t bytes    = (int64_t)buffer->rkbuf_totlen;
        int64_t more           = memory(count, use->memory || use->large_bytes ? 0 : bytes);

        if (batch.rktp) {
                struct sluice_partition *partition = &batch.rktp->rktp_sluice;

                stop_waiting(partition);
                partition->held_since = rd_clock();
                partition->read_clock = PEEK(consumer_of(batch.rktp)->clock);
                partition->is_seen    = rd_false;
        }
        if (batch.reserved && bytes > LARGE_BATCH && !use->large_bytes) {
                batch.rktp->rktp_sluice.large_read_at = rd_clock();
                sluice_count_large(use->large_bytes = bytes);
                more -= bytes;
        }
        use->memory += more;
        sluice_count_memory(more);
}

/* Fetching */

static int compare_ranks(const void *a, const void *b) {
        return RD_CMP(((const rd_kafka_toppar_t *)a)->rktp_sluice.rank,
                      ((const rd_kafka_toppar_t *)b)->rktp_sluice.rank);
}

int32_t sluice_max_response_bytes(rd_kafka_broker_t *rkb) {
        const rd_kafka_conf_t *conf = &rkb->rkb_rk->rk_conf;
        const int64_t readable      = conf->recv_max_msg_size - RESPONSE_OVERHEAD;
        const int64_t bytes         = RD_MIN(sluice_scaled(rkb->rkb_rk, conf->fetch_max_bytes), readable);

        return (int32_t)RD_MIN(bytes, sluice_allowed_memory());
}

/* Returns how many bytes from Kafka fill the partition's share. The latest response shows how much
 * they expand. Without one, `first_bytes` is the limit. */
static int64_t missing_bytes(rd_kafka_toppar_t *rktp, int64_t first_bytes) {
        const struct sluice_partition *partition = &rktp->rktp_sluice;
        const int64_t headroom                   = partition->share - queue_load(rktp->rktp_fetchq);

        if (partition->response.read_load == 0)
                return RD_MIN(headroom, first_bytes);
        return headroom * partition->response.read_bytes / partition->response.read_load;
}

/* Returns how many bytes to request so that the partition gets its share in whole batches, and the
 * length of the batch after them. */
static int32_t bytes_to_request(rd_kafka_toppar_t *rktp, int64_t first_bytes) {
        const int64_t missing     = missing_bytes(rktp, first_bytes);
        const int64_t batch_bytes = RD_MAX(rktp->rktp_sluice.next_batch_bytes, 1);
        const int64_t max_bytes   = sluice_scaled(rktp->rktp_rkt->rkt_rk, rktp->rktp_fetch_msg_max_bytes);
        int64_t bytes             = batch_bytes;

        /* The margin is for further batches that are a little larger than the next one. */
        if (missing > batch_bytes)
                bytes = (missing + batch_bytes - 1) / batch_bytes * batch_bytes + batch_bytes / 8;
        return (int32_t)RD_MIN(bytes + BATCH_PREFIX_BYTES, RD_MIN(max_bytes, INT32_MAX));
}

int sluice_plan_fetch(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_consumer *consumer = &rkb->rkb_rk->rk_sluice;
        const rd_kafka_conf_t *conf      = &rkb->rkb_rk->rk_conf;
        const int64_t allowed            = sluice_allowed_memory();
        int64_t limit, response_limit, total, share, first_bytes;
        int i, with_backlog = 0, wait_ms = conf->fetch_wait_max_ms;
        rd_bool_t is_open, has_left_out = rd_false, has_due = rd_false;
        rd_bool_t needs_permit = rkb->rkb_permit.is_discarded;
        struct totals totals;
        rd_kafka_toppar_t *rktp;
        rd_list_t selected;

        CIRCLEQ_FOREACH(rktp, &rkb->rkb_active_toppars, rktp_activelink)
                if (must_drop(rktp, now))
                        drop_records(rktp);

        mtx_lock(&consumer->lock);
        is_open = consumer->events != NULL;
        totals  = add_up(consumer, rkb, now);
        adapt_scale(rkb, totals.has_backlog, now);
        mtx_unlock(&consumer->lock);
        limit          = RD_MIN(sluice_scaled(rkb->rkb_rk, conf->queued_max_msg_bytes), allowed);
        response_limit = sluice_scaled(rkb->rkb_rk, conf->fetch_max_bytes);
        total          = load(conf, totals.records, totals.bytes);
        if (!is_open || total >= limit || memory(totals.records, totals.bytes) >= allowed ||
            (total > 0 && rd_atomic64_get(&consumer->response_bytes) >= limit + response_limit))
                return -1;
        share = limit / RD_MAX(RD_MIN(totals.busy, MAX_SHARES), 1);

        rd_list_init(&selected, rkb->rkb_active_toppar_cnt, NULL);
        CIRCLEQ_FOREACH(rktp, &rkb->rkb_active_toppars, rktp_activelink) {
                int64_t rank = rktp->rktp_sluice.rank = PEEK(rktp->rktp_sluice.served_at);
                /* Only in the second half of the limit, because the other broker may be down. */
                rd_bool_t must_yield = total >= limit / 2 && totals.longest_waiting < rank;

                if (must_yield || queue_load(rktp->rktp_fetchq) > share * 3 / 4 ||
                    awaits_memory(&rktp->rktp_sluice)) {
                        has_left_out = rd_true;
                        continue;
                }
                has_due |= is_due(rktp, now);
                with_backlog += has_backlog(rktp);
                needs_permit |= has_backlog(rktp) && PEEK(rktp->rktp_ls_offset) >= 0;
                rd_list_add(&selected, rktp);
        }
        /* A broker has one fetch at a time, and those that are left out will soon need theirs. */
        if (has_left_out)
                wait_ms = has_due ? RD_MIN(wait_ms, conf->fetch_queue_backoff_ms) : -1;
        if (wait_ms >= 0 && needs_permit && !request_permit(rkb))
                wait_ms = -1;

        if (wait_ms >= 0) {
                /* rd_kafka_toppar_fetch_decide adds the others again. */
                while (!CIRCLEQ_EMPTY(&rkb->rkb_active_toppars))
                        rd_kafka_broker_active_toppar_del(
                            rkb, CIRCLEQ_FIRST(&rkb->rkb_active_toppars), "planning a fetch");
                /* The broker fills the response in this order, and the first batch always fits. */
                rd_list_sort(&selected, compare_ranks);
                first_bytes = response_limit / RD_MAX(RD_MIN(with_backlog, MAX_SHARES), 1);
                RD_LIST_FOREACH(rktp, &selected, i) {
                        POKE(rktp->rktp_sluice.fetched_at, now);
                        rktp->rktp_sluice.share     = share;
                        rktp->rktp_sluice.max_bytes = bytes_to_request(rktp, first_bytes);
                        rd_kafka_broker_active_toppar_add(rkb, rktp, "planned");
                }
        }
        rd_list_destroy(&selected);
        return wait_ms;
}

rd_ts_t sluice_next_plan(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_consumer *consumer = &rkb->rkb_rk->rk_sluice;
        int backoff_ms                   = rkb->rkb_rk->rk_conf.fetch_queue_backoff_ms;

        /* A permit wakes the thread. */
        if (PEEK(rkb->rkb_permit.is_waiting))
                backoff_ms = RD_MAX(backoff_ms, STALLED_BACKOFF_MS);
        mtx_lock(&consumer->lock);
        /* Nobody has taken the waiting records for a second. */
        if (!TAILQ_EMPTY(&consumer->ready) && monotonic_seconds() > consumer->polled_at + 1) {
                consumer->is_stalled = rd_true;
                backoff_ms           = RD_MAX(backoff_ms, STALLED_BACKOFF_MS);
        }
        mtx_unlock(&consumer->lock);
        return now + backoff_ms * (rd_ts_t)1000;
}

rd_ts_t sluice_end_round(rd_kafka_broker_t *rkb, rd_ts_t wake_at) {
        struct sluice_permit *permit = &rkb->rkb_permit;

        /* If this misses a permit that is just granted, the wake-up causes another round. */
        if (!rkb->rkb_fetching && !permit->is_requested && (PEEK(permit->is_waiting) || PEEK(permit->bytes)))
                release_permit(rkb);
        permit->is_requested = rd_false;
        if (rkb->rkb_fetching && PEEK(permit->bytes)) {
                const rd_ts_t due_at = lend_if_overdue(rkb, rd_clock());

                return RD_MIN(wake_at, due_at);
        }
        return wake_at;
}

void sluice_end_connection(rd_kafka_broker_t *rkb) {
        rkb->rkb_is_near             = rd_false;
        rkb->rkb_permit.unread_bytes = 0;
        release_permit(rkb);
}

size_t sluice_admit_response(rd_kafka_broker_t *rkb, const rd_kafka_buf_t *response) {
        struct sluice_permit *permit = &rkb->rkb_permit;
        const size_t size            = response->rkbuf_totlen;
        const int64_t wanted         = (int64_t)size + READ_BYTES;
        rd_kafka_buf_t *request;

        TAILQ_FOREACH(request, &rkb->rkb_waitresps.rkbq_bufs, rkbuf_link)
                if (request->rkbuf_corrid == response->rkbuf_reshdr.CorrId)
                        break;
        if (!rkb->rkb_rk->rk_sluice.is_enabled || !request || request->rkbuf_reqhdr.ApiKey != RD_KAFKAP_Fetch)
                return size;
        /* Not `rkbuf_ts_sent`, which is too late if this thread was preempted while it sent. */
        if (rd_clock() - request->rkbuf_ts_enq < NEAR_TIME)
                rkb->rkb_is_near = rd_true;
        pthread_mutex_lock(&permit_lock);
        if (permit->bytes)
                renew_permit(rkb, wanted, size > LARGE_BATCH + MIN_MEMORY);
        else if (!is_contended() && free_memory() >= wanted)
                set_permit(rkb, wanted);
        permit->is_receiving = permit->bytes > 0;
        permit->is_discarded = !permit->bytes && size > SMALL_BYTES;
        pthread_mutex_unlock(&permit_lock);
        if (!permit->is_discarded)
                return size;
        permit->unread_bytes = size - DISCARDED_BYTES;
        return DISCARDED_BYTES;
}

ssize_t sluice_skip_response(rd_kafka_broker_t *rkb, char *errstr, size_t errstr_size) {
        const size_t size = RD_MIN(rkb->rkb_permit.unread_bytes, SMALL_BYTES);
        rd_buf_t part;
        ssize_t skipped;

        rd_buf_init(&part, 0, 0);
        rd_buf_write_ensure(&part, size, size);
        skipped = rd_kafka_transport_recv(rkb->rkb_transport, &part, errstr, errstr_size);
        rd_buf_destroy(&part);
        if (skipped > 0)
                rkb->rkb_permit.unread_bytes -= skipped;
        return skipped;
}

rd_bool_t sluice_begin_response(rd_kafka_buf_t *response) {
        rd_kafka_broker_t *rkb           = response->rkbuf_rkb;
        struct sluice_consumer *consumer = &rkb->rkb_rk->rk_sluice;
        struct sluice_permit *permit     = &rkb->rkb_permit;
        struct totals totals;

        if (!consumer->is_enabled)
                return rd_true;
        permit->is_receiving = rd_false;
        if (permit->lent_bytes) {
                pthread_mutex_lock(&permit_lock);
                renew_permit(rkb, permit->bytes, rd_false);
                permit->is_discarded = !permit->bytes;
                pthread_mutex_unlock(&permit_lock);
        }
        if (permit->is_discarded)
                return rd_false;
        is_in_response                   = rd_true;
        lacks_permit                     = !permit->bytes;
        use_of(response)->response_bytes = response->rkbuf_totlen;
        rd_atomic64_add(&consumer->response_bytes, response->rkbuf_totlen);

        mtx_lock(&consumer->lock);
        totals = add_up(consumer, NULL, 0);
        mtx_unlock(&consumer->lock);
        rd_atomic64_set(&consumer->memory, memory(totals.records, totals.bytes));
        return rd_true;
}

void sluice_end_response(rd_kafka_broker_t *rkb) {
        if (rkb->rkb_permit.bytes)
                release_permit(rkb);
        if (is_wake_deferred)
                wake(&rkb->rkb_rk->rk_sluice);
        is_in_response = is_wake_deferred = lacks_permit = rd_false;
}

void sluice_note_no_records(rd_kafka_toppar_t *rktp, rd_kafka_buf_t *response) {
        struct sluice_partition *partition = &rktp->rktp_sluice;
        const int64_t used                 = (int64_t)rd_slice_offset(&response->rkbuf_reader);
        const int64_t room                 = sluice_max_response_bytes(response->rkbuf_rkb) - used;

        /* Unless the response was full, the next batch is larger than what was requested. */
        if (has_backlog(rktp) && room >= partition->max_bytes)
                partition->next_batch_bytes = 2 * (int64_t)partition->max_bytes;
}

/* Notes the size of the first batch in `unread`, if its length has arrived. */
static void note_next_batch(struct sluice_partition *partition, const rd_slice_t *unread) {
        const size_t position = rd_slice_offset(unread) + BATCH_LENGTH_POSITION;
        uint32_t length;

        if (rd_slice_remains(unread) < BATCH_PREFIX_BYTES)
                return;
        rd_slice_peek(unread, position, &length, sizeof(length));
        partition->next_batch_bytes = BATCH_PREFIX_BYTES + (int64_t)be32toh(length);
}

void sluice_begin_records(rd_kafka_toppar_t *rktp, const rd_slice_t *unread) {
        batch.rktp = rktp;
        /* A session waits for the first records of all partitions before it buffers them. */
        if (is_in_response && rktp->rktp_sluice.response.bytes == 0)
                is_wake_deferred = rd_true;
        memset(&rktp->rktp_sluice.response, 0, sizeof(rktp->rktp_sluice.response));
        rktp->rktp_sluice.response.bytes = (int64_t)rd_slice_remains(unread);
        note_next_batch(&rktp->rktp_sluice, unread);
}

rd_bool_t sluice_end_batch(rd_kafka_toppar_t *rktp, rd_kafka_q_t *parsed, const rd_slice_t *unread) {
        struct sluice_partition *partition = &rktp->rktp_sluice;
        int64_t parsed_memory              = memory(parsed->rkq_qlen, parsed->rkq_qsize);

        release_reservation();
        if (!consumer_of(rktp)->is_enabled)
                return rd_false;
        rd_atomic64_add(&consumer_of(rktp)->memory, parsed_memory - partition->response.read_memory);
        partition->response.read_memory = parsed_memory;
        partition->response.read_bytes  = partition->response.bytes - (int64_t)rd_slice_remains(unread);
        partition->response.read_load   = queue_load(parsed);
        note_next_batch(partition, unread);
        return parsed->rkq_qlen > 0 &&
               queue_load(parsed) + queue_load(rktp->rktp_fetchq) >= partition->share;
}

void sluice_end_records(rd_kafka_toppar_t *rktp, int count, int64_t bytes) {
        struct sluice_consumer *consumer = consumer_of(rktp);
        const rd_bool_t is_refused       = batch.is_refused;
        rd_bool_t is_started;

        release_reservation();
        memset(&batch, 0, sizeof(batch));
        if (!consumer->is_enabled)
                return;
        /* sluice_end_batch has not seen a batch of which only a part was read. */
        rd_atomic64_add(&consumer->memory,
                        RD_MAX(memory(count, bytes) - rktp->rktp_sluice.response.read_memory, 0));
        /* Otherwise, a partition with only aborted records would stay first in every fetch. */
        if (count == 0 && !is_refused)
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
