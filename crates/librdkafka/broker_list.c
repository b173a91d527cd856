/* Makes a client leave the brokers that the cluster no longer lists. See broker_watch.rs in the crate
 * sluice-kafka. */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"

#define REASON "a broker is no longer listed"

struct broker_list {
        const int32_t *ids;
        size_t count;
};

static int compare_ids(const void *a, const void *b) {
        return RD_CMP(*(const int32_t *)a, *(const int32_t *)b);
}

static int is_unlisted(rd_kafka_broker_t *rkb, void *opaque) {
        const struct broker_list *list = opaque;

        return !bsearch(&rkb->rkb_nodeid, list->ids, list->count, sizeof(int32_t), compare_ids);
}

/* The client's lock is held. */
static rd_bool_t knows_unlisted_broker(rd_kafka_t *rk, struct broker_list *list) {
        rd_kafka_broker_t *rkb;

        TAILQ_FOREACH(rkb, &rk->rk_brokers, rkb_link)
                if (rkb->rkb_source == RD_KAFKA_LEARNED &&
                    !rd_kafka_broker_or_instance_terminating(rkb) && is_unlisted(rkb, list))
                        return rd_true;
        return rd_false;
}

/* If the client knows a broker that is not among the sorted `ids`, it requests metadata from one that
 * is. librdkafka then drops every broker that the response lacks, even as a coordinator. Does not
 * block. */
void sluice_refresh_if_outdated(rd_kafka_t *rk, const int32_t *ids, size_t count) {
        struct broker_list list        = {ids, count};
        rd_kafka_broker_t *connected   = NULL;
        rd_kafka_broker_t *unconnected = NULL;

        /* Such a client is already trying the brokers, and limits the threads for that. */
        if (rd_atomic32_get(&rk->rk_broker_up_cnt) == 0)
                return;

        rd_kafka_rdlock(rk);
        if (knows_unlisted_broker(rk, &list)) {
                connected = rd_kafka_broker_random(rk, RD_KAFKA_BROKER_STATE_UP, is_unlisted, &list);
                if (!connected)
                        unconnected =
                            rd_kafka_broker_random(rk, RD_KAFKA_BROKER_STATE_INIT, is_unlisted, &list);
        }
        rd_kafka_rdunlock(rk);

        if (connected) {
                if (rd_kafka_metadata_refresh_known_topics(rk, connected, rd_true /*force*/, REASON) ==
                    RD_KAFKA_RESP_ERR__UNKNOWN_TOPIC)
                        rd_kafka_metadata_refresh_brokers(rk, connected, REASON);
                rd_kafka_broker_destroy(connected);
        }
        if (unconnected) {
                /* The next call requests the metadata on this connection. */
                rd_kafka_broker_schedule_connection(unconnected);
                rd_kafka_broker_destroy(unconnected);
        }
}
