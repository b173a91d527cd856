/* Makes a consumer cheap while it has nothing to do.
 *
 * Such a consumer spends its CPU time on waking threads, and that of the brokers on requests without
 * a result. It is *idle* if no position has changed and nothing has gone wrong for IDLE_FETCHES times
 * `fetch.wait.max.ms`. With Sluice's settings:
 *
 *                 active    idle
 *   a fetch waits 0.5 s     5 s, half of `socket.timeout.ms`. A record still ends it at once
 *   heartbeats    1 s       5 s, a sixth of `session.timeout.ms`, if the group is known to be stable
 *   threads wake  1 s       when a request or its response is due
 *
 * A broker handles the requests of a connection one at a time, and a fetch cannot be cancelled. So a
 * *long* fetch ends when the periodic requests are due. If anything else would have to wait for it
 * longer than for a usual fetch, such as a seek, the connection is replaced.
 *
 * librdkafka's structure for a broker takes 6 kB. So this consumer has one only for the replicas of
 * its topics, for brokers that it asks by id, and for a few others. It adds the rest if it has had no
 * connection for two seconds.
 *
 * A *spare* broker has none of the consumer's partitions. Only a few of them have a connection or
 * attempt one, and the others have no thread. This also holds for consumers that never become idle.
 */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"

#define IDLE_FETCHES 20

/* The consumer knows at least this many brokers, which it can ask for metadata. */
#define MIN_BROKERS 3

/* The most spare brokers that stay connected, and that are tried at once if none is. */
#define MAX_SPARE_CONNECTIONS 2
#define MAX_ATTEMPTS 4

#define MILLISECOND ((rd_ts_t)1000)
#define SECOND (1000 * MILLISECOND)

/* The longest sleep of a thread. It then checks `connections.max.idle.ms`. */
#define MAX_SLEEP (10 * SECOND)

/* A replaced connection gets no long fetch for this time. Brokers may limit new connections. */
#define PAUSE_AFTER_RECONNECT (60 * SECOND)

#define LOAD(field) __atomic_load_n(&(field), __ATOMIC_RELAXED)
#define STORE(field, value) __atomic_store_n(&(field), value, __ATOMIC_RELAXED)

static rd_ts_t usual_wait(const rd_kafka_t *rk) {
        return rk->rk_conf.fetch_wait_max_ms * MILLISECOND;
}

static rd_bool_t is_idle(rd_kafka_t *rk, rd_ts_t now) {
        return LOAD(rk->rk_idle.is_enabled) &&
               now - LOAD(rk->rk_idle.active_at) > IDLE_FETCHES * usual_wait(rk);
}

static rd_bool_t has_open_requests(rd_kafka_broker_t *rkb) {
        return rd_kafka_bufq_cnt(&rkb->rkb_waitresps) > 0 || rd_kafka_bufq_cnt(&rkb->rkb_outbufs) > 0;
}

static void mark_active(rd_kafka_t *rk, rd_ts_t now) {
        const rd_bool_t was_idle = is_idle(rk, now);

        STORE(rk->rk_idle.active_at, now);
        if (was_idle)
                rd_kafka_q_yield(rk->rk_ops);
}

/* For the application */

void sluice_allow_idle(rd_kafka_t *rk) {
        STORE(rk->rk_idle.active_at, rd_clock());
        STORE(rk->rk_idle.is_enabled, rd_true);
}

int sluice_is_idle(rd_kafka_t *rk) {
        return is_idle(rk, rd_clock());
}

void sluice_set_group_stable(rd_kafka_t *rk, int is_stable) {
        if (__atomic_exchange_n(&rk->rk_idle.is_group_stable, !!is_stable, __ATOMIC_RELAXED) && !is_stable)
                rd_kafka_q_yield(rk->rk_ops);
}

int sluice_broker_count(rd_kafka_t *rk) {
        return LOAD(rk->rk_idle.broker_count);
}

/* Unused brokers */

static rd_bool_t has_broker(rd_kafka_t *rk, int32_t id) {
        rd_kafka_broker_t *rkb;

        rd_kafka_rdlock(rk);
        rkb = rd_kafka_broker_find_by_nodeid(rk, id);
        rd_kafka_rdunlock(rk);
        if (rkb)
                rd_kafka_broker_destroy(rkb);
        return rkb != NULL;
}

static rd_bool_t has_replica(const rd_kafka_metadata_t *metadata, int32_t id) {
        for (int t = 0; t < metadata->topic_cnt; t++)
                for (int p = 0; p < metadata->topics[t].partition_cnt; p++) {
                        const rd_kafka_metadata_partition_t *partition = &metadata->topics[t].partitions[p];

                        /* Some proxies list no replicas. */
                        if (partition->leader == id)
                                return rd_true;
                        for (int r = 0; r < partition->replica_cnt; r++)
                                if (partition->replicas[r] == id)
                                        return rd_true;
                }
        return rd_false;
}

void sluice_update_brokers(rd_kafka_t *rk, const rd_kafka_metadata_t *metadata) {
        const int count = metadata->broker_cnt;
        const int first = count > 0 ? rd_jitter(0, count - 1) : 0;
        rd_list_t *all  = &rk->rk_idle.brokers;
        int missing     = LOAD(rk->rk_idle.is_enabled) ? MIN_BROKERS : count;

        rd_list_destroy(all);
        rd_list_init(all, count, rd_free);
        for (int i = 0; i < count; i++) {
                const rd_kafka_metadata_broker_t *broker = &metadata->brokers[i];
                rd_kafka_metadata_broker_t *copy = rd_malloc(sizeof(*copy) + strlen(broker->host) + 1);

                *copy      = *broker;
                copy->host = strcpy((char *)(copy + 1), broker->host);
                rd_list_add(all, copy);
                if (has_broker(rk, broker->id) || has_replica(metadata, broker->id)) {
                        rd_kafka_broker_update(rk, rk->rk_conf.security_protocol, broker, NULL);
                        missing--;
                }
        }
        for (int i = 0; i < count && missing > 0; i++) {
                const rd_kafka_metadata_broker_t *broker = &metadata->brokers[(first + i) % count];

                if (!has_broker(rk, broker->id)) {
                        rd_kafka_broker_update(rk, rk->rk_conf.security_protocol, broker, NULL);
                        missing--;
                }
        }
        STORE(rk->rk_idle.broker_count, count);
}

void sluice_add_brokers(rd_kafka_t *rk, int32_t id) {
        const rd_kafka_metadata_broker_t *broker;
        int i;

        RD_LIST_FOREACH(broker, &rk->rk_idle.brokers, i)
                if ((id == -1 || broker->id == id) && !has_broker(rk, broker->id))
                        rd_kafka_broker_update(rk, rk->rk_conf.security_protocol, broker, NULL);
}

void sluice_forget_brokers(rd_kafka_t *rk) {
        rd_list_destroy(&rk->rk_idle.brokers);
        rd_list_init(&rk->rk_idle.brokers, 0, NULL);
        STORE(rk->rk_idle.broker_count, 0);
}

/* Spare brokers */

static rd_bool_t is_spare(rd_kafka_broker_t *rkb) {
        return rkb->rkb_source == RD_KAFKA_LEARNED && LOAD(rkb->rkb_toppar_cnt) == 0;
}

/* Counts those that have a thread, or only the connected ones. */
static int count_spare_brokers(rd_kafka_t *rk, rd_bool_t must_be_up) {
        rd_kafka_broker_t *rkb;
        int count = 0;

        TAILQ_FOREACH(rkb, &rk->rk_brokers, rkb_link)
                count += is_spare(rkb) && rd_atomic32_get(&rkb->rkb_has_thread) &&
                         (!must_be_up || LOAD(rkb->rkb_state) == RD_KAFKA_BROKER_STATE_UP);
        return count;
}

rd_bool_t sluice_has_enough_attempts(rd_kafka_t *rk) {
        return rk->rk_sluice.is_enabled && count_spare_brokers(rk, rd_false) >= MAX_ATTEMPTS;
}

int sluice_filter_spare_broker(rd_kafka_broker_t *rkb, void *unused) {
        return is_spare(rkb) && !rd_atomic32_get(&rkb->rkb_has_thread);
}

int sluice_filter_failed_broker(rd_kafka_broker_t *rkb, void *unused) {
        return rd_atomic32_get(&rkb->rkb_down_reported);
}

void sluice_report_outage(rd_kafka_t *rk) {
        rd_kafka_broker_t *rkb;
        int failed_spares = 0, untried = 0;

        if (!rk->rk_sluice.is_enabled || rd_kafka_terminating(rk))
                return;
        rd_kafka_rdlock(rk);
        TAILQ_FOREACH(rkb, &rk->rk_brokers, rkb_link) {
                if (is_spare(rkb))
                        failed_spares += rd_atomic32_get(&rkb->rkb_down_reported);
                else if (!RD_KAFKA_BROKER_IS_LOGICAL(rkb))
                        untried += !rd_atomic32_get(&rkb->rkb_down_reported);
        }
        rd_kafka_rdunlock(rk);
        /* The next connection resets the time of the report. */
        if (untried == 0 && failed_spares >= MAX_ATTEMPTS && rd_atomic32_get(&rk->rk_broker_up_cnt) == 0 &&
            rd_atomic64_cas(&rk->rk_last_all_brokers_down_reported_ts, 0, rd_clock()))
                rd_kafka_op_err(rk, RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN, "All brokers that were tried are down");
}

void sluice_await_broker(rd_kafka_t *rk, int32_t id, rd_bool_t is_awaited) {
        rd_kafka_broker_t *rkb = rd_kafka_broker_find_by_nodeid(rk, id);

        if (rkb) {
                STORE(rkb->rkb_idle.awaited_until, is_awaited ? rd_clock() + MAX_SLEEP : 0);
                rd_kafka_broker_destroy(rkb);
        }
}

static rd_bool_t is_connection_surplus(rd_kafka_broker_t *rkb, rd_ts_t now) {
        rd_kafka_t *rk = rkb->rkb_rk;
        int count;

        if (!rk->rk_sluice.is_enabled || !is_spare(rkb) || rkb->rkb_state != RD_KAFKA_BROKER_STATE_UP ||
            now < LOAD(rkb->rkb_idle.awaited_until) || rd_atomic32_get(&rkb->rkb_persistconn.coord) > 0 ||
            has_open_requests(rkb) || rd_kafka_bufq_cnt(&rkb->rkb_retrybufs) > 0 ||
            rd_kafka_q_len(rkb->rkb_ops) > 0)
                return rd_false;
        rd_kafka_rdlock(rk);
        count = count_spare_brokers(rk, rd_true);
        rd_kafka_rdunlock(rk);
        return count > MAX_SPARE_CONNECTIONS;
}

void sluice_retry_threads(rd_kafka_t *rk) {
        rd_kafka_broker_t *rkb;

        rd_kafka_rdlock(rk);
        TAILQ_FOREACH(rkb, &rk->rk_brokers, rkb_link)
                rd_kafka_broker_retry_start(rkb);
        rd_kafka_rdunlock(rk);
        if ((rkb = rd_kafka_broker_internal(rk))) {
                rd_kafka_broker_retry_start(rkb);
                rd_kafka_broker_destroy(rkb);
        }
}

/* The threads of the brokers */

static void disconnect(rd_kafka_broker_t *rkb, const char *reason) {
        /* With this error, librdkafka does not ask for metadata, which would end the next long fetch. */
        rkb->rkb_c.skip_broker_down = rd_true;
        rd_kafka_broker_fail(rkb, LOG_DEBUG, RD_KAFKA_RESP_ERR__DESTROY_BROKER, "%s", reason);
}

/* Whether a request waits behind the fetch that was sent. */
static rd_bool_t is_request_blocked(rd_kafka_broker_t *rkb) {
        rd_kafka_buf_t *sent;

        TAILQ_FOREACH(sent, &rkb->rkb_waitresps.rkbq_bufs, rkbuf_link)
                if (sent->rkbuf_reqhdr.ApiKey == RD_KAFKAP_Fetch)
                        return TAILQ_NEXT(sent, rkbuf_link) || rd_kafka_bufq_cnt(&rkb->rkb_outbufs) > 0;
        return rd_false;
}

static void replace_connection(rd_kafka_broker_t *rkb, rd_ts_t now) {
        rd_kafka_bufq_t unsent;

        rd_kafka_bufq_init(&unsent);
        rd_kafka_bufq_concat(&unsent, &rkb->rkb_outbufs);
        disconnect(rkb, "Ending a long fetch");
        rd_kafka_bufq_concat(&rkb->rkb_outbufs, &unsent);
        rd_kafka_bufq_connection_reset(rkb, &rkb->rkb_outbufs);
        rkb->rkb_ts_fetch_backoff         = 0;
        rkb->rkb_idle.no_long_fetch_until = now + PAUSE_AFTER_RECONNECT;
}

/* Whether the response to a long fetch is further away than that to a usual one can be. */
static rd_bool_t is_in_long_fetch(rd_kafka_broker_t *rkb, rd_ts_t now) {
        return rkb->rkb_fetching && rkb->rkb_idle.is_fetch_long &&
               rkb->rkb_idle.fetch_end - now > usual_wait(rkb->rkb_rk) &&
               rd_kafka_bufq_cnt(&rkb->rkb_waitresps) > 0;
}

rd_bool_t sluice_check_activity(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_idle_broker *broker = &rkb->rkb_idle;
        rd_kafka_t *rk                    = rkb->rkb_rk;
        rd_bool_t is_active = rkb->rkb_fetching && now >= broker->fetch_end + SECOND;
        rd_bool_t is_partition_blocked = rd_false;
        rd_kafka_toppar_t *rktp;

        if (is_connection_surplus(rkb, now)) {
                rkb->rkb_persistconn.internal = 0;
                disconnect(rkb, "Closing an unused connection");
                return rd_true;
        }
        if (!LOAD(rk->rk_idle.is_enabled))
                return rd_false;
        /* This needs no locks: whoever changes the state of a partition causes another round. */
        broker->has_started_partitions = rd_false;
        TAILQ_FOREACH(rktp, &rkb->rkb_toppars, rktp_rkblink) {
                struct sluice_idle_partition *partition = &rktp->rktp_idle;

                if (!RD_KAFKA_TOPPAR_FETCH_IS_STARTED(LOAD(rktp->rktp_fetch_state)) ||
                    RD_KAFKA_TOPPAR_IS_PAUSED(rktp))
                        continue;
                broker->has_started_partitions = rd_true;
                if (!rktp->rktp_fetch || rktp->rktp_offsets.fetch_pos.offset != partition->offset) {
                        partition->offset    = rktp->rktp_offsets.fetch_pos.offset;
                        partition->fetch_end = 0;
                        is_active            = rd_true;
                }
                is_partition_blocked |= partition->fetch_end != broker->fetch_end;
        }
        if (is_active || (broker->has_started_partitions &&
                          (rkb->rkb_state != RD_KAFKA_BROKER_STATE_UP ||
                           rkb->rkb_source == RD_KAFKA_INTERNAL || rkb->rkb_ts_fetch_backoff > now)))
                mark_active(rk, now);
        if (!is_in_long_fetch(rkb, now) || !(is_partition_blocked || is_request_blocked(rkb)))
                return rd_false;
        replace_connection(rkb, now);
        return rd_true;
}

/* Whether a new record ends a fetch at once. On a follower, that needs Kafka 3.4 (KAFKA-14334). */
static rd_bool_t does_record_end_fetch(rd_kafka_broker_t *rkb) {
        const rd_kafka_conf_t *conf = &rkb->rkb_rk->rk_conf;

        return conf->fetch_min_bytes <= 1 && (RD_KAFKAP_STR_LEN(conf->client_rack) == 0 ||
                                              rd_kafka_broker_ApiVersion_at_least(rkb, RD_KAFKAP_Fetch, 14));
}

/* Such a batch gives way to those of other consumers only when a fetch is planned. */
static rd_bool_t holds_large_batch(rd_kafka_broker_t *rkb) {
        rd_kafka_toppar_t *rktp;

        CIRCLEQ_FOREACH(rktp, &rkb->rkb_active_toppars, rktp_activelink)
                if (rktp->rktp_sluice.large_read_at && rd_kafka_q_size(rktp->rktp_fetchq) > 0)
                        return rd_true;
        return rd_false;
}

rd_bool_t sluice_is_fetch_deferred(rd_kafka_broker_t *rkb, rd_ts_t now) {
        return rkb->rkb_idle.is_fetch_long && now < rkb->rkb_idle.fetch_end + usual_wait(rkb->rkb_rk) &&
               is_idle(rkb->rkb_rk, now) && has_open_requests(rkb);
}

int sluice_fetch_wait(rd_kafka_broker_t *rkb, int usual_ms, rd_ts_t now) {
        struct sluice_idle_broker *broker = &rkb->rkb_idle;
        rd_kafka_t *rk                    = rkb->rkb_rk;
        rd_ts_t wait                      = usual_ms * MILLISECOND;
        rd_kafka_toppar_t *rktp;

        /* A shorter wait means that a partition was left out. A request that was sent before a long
         * fetch would fail if the connection is replaced. */
        if (wait == usual_wait(rk) && is_idle(rk, now) && now >= broker->no_long_fetch_until &&
            !has_open_requests(rkb) && !holds_large_batch(rkb) && does_record_end_fetch(rkb)) {
                const rd_ts_t reauth = rd_kafka_timer_next(&rk->rk_timers, &rkb->rkb_sasl_reauth_tmr, 1);
                /* The request keeps its timeout, so a lost broker is noticed as soon as before. */
                rd_ts_t longest = RD_MIN(rk->rk_conf.socket_timeout_ms * MILLISECOND / 2,
                                         LOAD(rk->rk_idle.next_refresh) + wait / 2 - now);

                wait = RD_MAX(wait, reauth < 0 ? longest : RD_MIN(longest, reauth));
        }
        broker->is_fetch_long = wait > usual_wait(rk);
        broker->fetch_end     = now + wait;
        CIRCLEQ_FOREACH(rktp, &rkb->rkb_active_toppars, rktp_activelink)
                rktp->rktp_idle.fetch_end = broker->fetch_end;
        return (int)(wait / MILLISECOND);
}

rd_ts_t sluice_broker_wakeup(rd_kafka_broker_t *rkb, rd_ts_t usual) {
        const int sent = rd_kafka_bufq_cnt(&rkb->rkb_waitresps);

        if (!LOAD(rkb->rkb_rk->rk_idle.is_enabled) || rd_kafka_bufq_cnt(&rkb->rkb_outbufs) > 0 ||
            rd_kafka_bufq_cnt(&rkb->rkb_retrybufs) > 0)
                return usual;
        if (sent == 1 && rkb->rkb_fetching && rkb->rkb_idle.is_fetch_long)
                return RD_MAX(usual, rkb->rkb_idle.fetch_end + SECOND);
        if (sent == 0 && !rkb->rkb_idle.has_started_partitions &&
            (rkb->rkb_state == RD_KAFKA_BROKER_STATE_UP || rkb->rkb_state == RD_KAFKA_BROKER_STATE_INIT))
                return rd_clock() + MAX_SLEEP;
        return usual;
}

/* The main thread */

rd_ts_t sluice_heartbeat_interval(rd_kafka_t *rk, rd_ts_t now) {
        const rd_ts_t usual = rk->rk_conf.group_heartbeat_intvl_ms * MILLISECOND;

        if (!LOAD(rk->rk_idle.is_group_stable) || !is_idle(rk, now))
                return usual;
        return RD_MAX(usual, rk->rk_conf.group_session_timeout_ms * MILLISECOND / 6);
}

/* Whether the group needs nothing but heartbeats and periodic requests. */
static rd_bool_t is_group_settled(rd_kafka_t *rk, rd_ts_t now) {
        const rd_kafka_cgrp_t *rkcg = rk->rk_cgrp;

        if (rkcg->rkcg_state != RD_KAFKA_CGRP_STATE_UP || rd_kafka_terminating(rk) ||
            rd_kafka_fatal_error_code(rk) || rd_atomic32_get(&rk->rk_broker_up_cnt) == 0 ||
            rkcg->rkcg_flags & RD_KAFKA_CGRP_F_TERMINATE)
                return rd_false;
        if (!(rkcg->rkcg_flags & RD_KAFKA_CGRP_F_SUBSCRIPTION))
                return rd_true;
        /* The last condition fails if heartbeats get no response. */
        return rkcg->rkcg_group_protocol == RD_KAFKA_GROUP_PROTOCOL_CLASSIC &&
               rkcg->rkcg_join_state == RD_KAFKA_CGRP_JOIN_STATE_STEADY &&
               rkcg->rkcg_ts_session_timeout - now > rk->rk_conf.group_session_timeout_ms * MILLISECOND * 3 / 4;
}

static rd_ts_t end_of(const rd_interval_t *interval, rd_ts_t length) {
        return interval->ri_ts_last + length + interval->ri_backoff;
}

/* Returns when the next periodic request is due. Lets the two kinds go together if they can. */
static rd_ts_t plan_refresh(rd_kafka_t *rk, rd_ts_t now) {
        rd_interval_t *query   = &rk->rk_cgrp->rkcg_coord_query_intvl;
        const rd_ts_t length   = rk->rk_conf.coord_query_intvl_ms * MILLISECOND;
        const rd_ts_t metadata = rd_kafka_timer_next(&rk->rk_timers, &rk->metadata_refresh_tmr, 1);

        if (metadata < 0)
                return end_of(query, length);
        if (rk->rk_conf.metadata_refresh_interval_ms >= rk->rk_conf.coord_query_intvl_ms &&
            now + metadata < end_of(query, length) + SECOND)
                query->ri_ts_last += now + metadata - end_of(query, length);
        return RD_MIN(now + metadata, end_of(query, length));
}

/* Lets a started timer fire after `earliest` to `latest` microseconds. One that is about to fire
 * stays, or each periodic request would postpone it to the next one. */
static void move_timer(rd_kafka_t *rk, rd_kafka_timer_t *timer, rd_ts_t earliest, rd_ts_t latest) {
        const rd_ts_t next = rd_kafka_timer_next(&rk->rk_timers, timer, 1);

        if (next > 5 * MILLISECOND && (next < earliest - MILLISECOND || next > latest + MILLISECOND))
                rd_kafka_timer_override_once(&rk->rk_timers, timer, next < earliest ? earliest : latest);
}

int sluice_main_timeout(rd_kafka_t *rk) {
        rd_kafka_cgrp_t *rkcg = rk->rk_cgrp;
        /* An op for an adopted broker wakes no thread. */
        const rd_ts_t limit = rd_list_empty(&rk->rk_adopted_brokers) ? RD_TS_MAX : 10 * MILLISECOND;
        rd_ts_t now, earliest = 0, latest = SECOND;

        if (!LOAD(rk->rk_idle.is_enabled))
                return (int)RD_MIN(SECOND, limit);
        now = rd_clock();
        if (!is_group_settled(rk, now))
                STORE(rk->rk_idle.active_at, now);
        if (is_idle(rk, now)) {
                rd_ts_t due = plan_refresh(rk, now);

                STORE(rk->rk_idle.next_refresh, due);
                if (rkcg->rkcg_flags & RD_KAFKA_CGRP_F_SUBSCRIPTION)
                        due = RD_MIN(due, end_of(&rkcg->rkcg_heartbeat_intvl, sluice_heartbeat_interval(rk, now)));
                earliest = latest = RD_MIN(RD_MAX(due - now, 0), MAX_SLEEP) + 2 * MILLISECOND;
        }
        /* These two only detect failures, so in an idle consumer they wait for the next request. */
        move_timer(rk, &rk->one_s_tmr, earliest, latest);
        move_timer(rk, &rkcg->rkcg_max_poll_interval_tmr, earliest, latest);
        return (int)RD_MIN(latest, limit);
}
