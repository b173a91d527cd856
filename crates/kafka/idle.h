/* The state and the hooks of idle.c. The patches add them to librdkafka. */

#ifndef SLUICE_IDLE_H
#define SLUICE_IDLE_H

#include "rd.h"
#include "rdlist.h"

struct rd_kafka_s;
struct rd_kafka_broker_s;
struct rd_kafka_metadata;

struct sluice_idle_consumer {
        /* The addresses of all brokers in the latest metadata. Only for the main thread. */
        rd_list_t brokers;

        /* Several threads use the rest, so all accesses are atomic. */
        int broker_count;
        rd_bool_t is_enabled;
        rd_bool_t is_group_stable;
        /* When a position last changed, or something was wrong. */
        rd_ts_t active_at;
        /* When the main thread next asks for metadata or for the coordinator. */
        rd_ts_t next_refresh;
};

/* Only the broker's thread uses this, and the state of its partitions. */
struct sluice_idle_broker {
        rd_bool_t has_started_partitions;
        /* When the response to the latest fetch is due, and whether that is a long fetch. */
        rd_ts_t fetch_end;
        rd_bool_t is_fetch_long;
        rd_ts_t no_long_fetch_until;
        /* Until when a request waits for the connection. Other threads write this, atomically. */
        rd_ts_t awaited_until;
};

struct sluice_idle_partition {
        int64_t offset;
        /* The `fetch_end` of the latest fetch that has asked for this offset. */
        rd_ts_t fetch_end;
};

/* Must be called in each round of a broker's thread, after its partitions were served. Returns true
 * if it has closed the connection. */
rd_bool_t sluice_check_activity(struct rd_kafka_broker_s *rkb, rd_ts_t now);
/* Whether the next fetch waits for the responses to earlier requests, so that it can be a long one. */
rd_bool_t sluice_is_fetch_deferred(struct rd_kafka_broker_s *rkb, rd_ts_t now);
/* Returns how many milliseconds the fetch of the broker's active partitions may wait. */
int sluice_fetch_wait(struct rd_kafka_broker_s *rkb, int usual_ms, rd_ts_t now);
/* Returns until when the broker's thread may sleep. */
rd_ts_t sluice_broker_wakeup(struct rd_kafka_broker_s *rkb, rd_ts_t usual);

/* Returns the number of brokers in the latest metadata. */
int sluice_broker_count(struct rd_kafka_s *rk);

/* These four need the client's lock. */

/* Whether no further spare broker may get a thread for an attempt to reach the cluster. */
rd_bool_t sluice_has_enough_attempts(struct rd_kafka_s *rk);
/* Whether this is a spare broker without a thread. */
int sluice_filter_spare_broker(struct rd_kafka_broker_s *rkb, void *unused);
/* Whether this broker has failed since any connection last came up. */
int sluice_filter_failed_broker(struct rd_kafka_broker_s *rkb, void *unused);
/* Keeps a new connection open for a request that is only sent once the broker is up. */
void sluice_await_broker(struct rd_kafka_s *rk, int32_t id, rd_bool_t is_awaited);

/* The rest is for the main thread. */

/* Replaces the calls of rd_kafka_broker_update for a metadata response. */
void sluice_update_brokers(struct rd_kafka_s *rk, const struct rd_kafka_metadata *metadata);
/* Adds the broker with this id if it was left out, or all such brokers for -1. */
void sluice_add_brokers(struct rd_kafka_s *rk, int32_t id);
void sluice_forget_brokers(struct rd_kafka_s *rk);
/* Reports ALL_BROKERS_DOWN without waiting for all spare brokers, which takes minutes if they are
 * silent. */
void sluice_report_outage(struct rd_kafka_s *rk);
/* Starts the threads that could not be created when their brokers got work. */
void sluice_retry_threads(struct rd_kafka_s *rk);

/* In microseconds. */
int sluice_main_timeout(struct rd_kafka_s *rk);
rd_ts_t sluice_heartbeat_interval(struct rd_kafka_s *rk, rd_ts_t now);

#endif
