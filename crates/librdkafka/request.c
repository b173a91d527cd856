/* Sends requests that librdkafka's API lacks over the connections of a client. */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"
#include "rdkafka_request.h"

typedef struct {
        rd_bool_t is_done;
        rd_kafka_resp_err_t err;
        void *body;
        size_t size;
} response_t;

static void on_response(rd_kafka_t *rk,
                        rd_kafka_broker_t *rkb,
                        rd_kafka_resp_err_t err,
                        rd_kafka_buf_t *reply,
                        rd_kafka_buf_t *request,
                        void *opaque) {
        response_t *response = opaque;

        /* The caller may have returned. */
        if (err == RD_KAFKA_RESP_ERR__DESTROY)
                return;
        response->is_done = rd_true;
        response->err     = err;
        if (err)
                return;
        response->size = rd_slice_remains(&reply->rkbuf_reader);
        response->body = rd_malloc(response->size + 1);
        rd_slice_read(&reply->rkbuf_reader, response->body, response->size);
}

/* Returns a connected broker with this id, or any for -1. */
static rd_kafka_broker_t *connect_to(rd_kafka_t *rk, int32_t id, rd_ts_t end) {
        if (id == -1)
                return rd_kafka_broker_any_usable(rk, rd_timeout_remains(end), RD_DO_LOCK, 0,
                                                  "request");
        for (;;) {
                int version = rd_kafka_brokers_get_state_version(rk);
                rd_kafka_broker_t *rkb;

                rd_kafka_rdlock(rk);
                rkb = rd_kafka_broker_find_by_nodeid0(rk, id, RD_KAFKA_BROKER_STATE_UP, rd_true);
                rd_kafka_rdunlock(rk);
                if (rkb || rd_timeout_expired(rd_timeout_remains(end)))
                        return rkb;
                rd_kafka_brokers_wait_state_change(rk, version, rd_timeout_remains(end));
        }
}

/* Blocks. For a flexible version (KIP-482), librdkafka adds the tagged fields at the end of `body`.
 * `*reply` is the body of the response, which the caller frees with rd_kafka_mem_free. */
rd_kafka_resp_err_t sluice_request(rd_kafka_t *rk,
                                   int32_t broker,
                                   int16_t api_key,
                                   int16_t version,
                                   int is_flexible,
                                   const void *body,
                                   size_t size,
                                   int timeout_ms,
                                   void **reply,
                                   size_t *reply_size) {
        rd_ts_t end            = rd_timeout_init(timeout_ms);
        rd_kafka_broker_t *rkb = connect_to(rk, broker, end);
        response_t response    = {.err = RD_KAFKA_RESP_ERR__TIMED_OUT};
        rd_kafka_buf_t *request;
        rd_kafka_q_t *replies;

        if (!rkb)
                return RD_KAFKA_RESP_ERR__TRANSPORT;
        if (rd_kafka_broker_ApiVersion_supported(rkb, api_key, version, version, NULL) == -1) {
                rd_kafka_broker_destroy(rkb);
                return RD_KAFKA_RESP_ERR__UNSUPPORTED_FEATURE;
        }
        request = rd_kafka_buf_new_flexver_request(rkb, api_key, 1, size, is_flexible);
        rd_kafka_buf_write(request, body, size);
        rd_kafka_buf_ApiVersion_set(request, version, 0);
        request->rkbuf_max_retries = RD_KAFKA_REQUEST_NO_RETRIES;
        replies                    = rd_kafka_q_new(rk);
        rd_kafka_broker_buf_enq_replyq(rkb, request, RD_KAFKA_REPLYQ(replies, 0), on_response,
                                       &response);
        rd_kafka_broker_destroy(rkb);
        while (!response.is_done && !rd_timeout_expired(rd_timeout_remains(end)))
                rd_kafka_q_serve(replies, rd_timeout_remains(end), 1, RD_KAFKA_Q_CB_CALLBACK, NULL,
                                 NULL);
        rd_kafka_q_destroy_owner(replies);
        *reply      = response.body;
        *reply_size = response.size;
        return response.err;
}

/* Blocks. Like rd_kafka_metadata, which takes only one topic or all. No name may be there twice.
 * Without names, it asks only for the brokers.
 * The caller frees `*metadata` with rd_kafka_metadata_destroy. */
rd_kafka_resp_err_t sluice_metadata(rd_kafka_t *rk,
                                    const char *const *names,
                                    size_t count,
                                    int timeout_ms,
                                    const struct rd_kafka_metadata **metadata) {
        const rd_ts_t end = rd_timeout_init(timeout_ms);
        rd_kafka_resp_err_t err;

        do {
                rd_kafka_broker_t *rkb = connect_to(rk, -1, end);
                rd_kafka_q_t *replies;
                rd_kafka_op_t *rko;
                rd_list_t topics;
                size_t i;

                if (!rkb)
                        return RD_KAFKA_RESP_ERR__TRANSPORT;
                rd_list_init(&topics, (int)count, rd_free);
                for (i = 0; i < count; i++)
                        rd_list_add(&topics, rd_strdup(names[i]));
                replies = rd_kafka_q_new(rk);
                rko     = rd_kafka_op_new(RD_KAFKA_OP_METADATA);
                rd_kafka_op_set_replyq(rko, replies, 0);
                rko->rko_u.metadata.force = 1;
                /* librdkafka does this only for requests with topics, because it repeats no others. */
                if (count == 0)
                        rd_kafka_rebootstrap_tmr_start_maybe(rk);
                rd_kafka_MetadataRequest(rkb, count > 0 ? &topics : NULL, NULL, "application requested",
                                         rd_false /* create topics */, rd_false /* update the group */,
                                         -1 /* same subscription */, rd_false /* racks */, rko);
                rd_list_destroy(&topics);
                rd_kafka_broker_destroy(rkb);

                rko = rd_kafka_q_pop(replies, rd_timeout_remains_us(end), 0);
                rd_kafka_q_destroy_owner(replies);
                if (!rko)
                        return RD_KAFKA_RESP_ERR__TIMED_OUT;
                err = rko->rko_err;
                if (!err) {
                        *metadata               = rko->rko_u.metadata.md;
                        rko->rko_u.metadata.md  = NULL;
                        rko->rko_u.metadata.mdi = NULL;
                }
                rd_kafka_op_destroy(rko);
                /* The client has dropped that broker, for example a bootstrap server. */
        } while (err == RD_KAFKA_RESP_ERR__DESTROY_BROKER);
        return err;
}

/* Requests the metadata of the client's topics that is neither cached nor requested. Does not block. */
void sluice_request_missing_metadata(rd_kafka_t *rk) {
        rd_kafka_metadata_refresh_known_topics(rk, NULL, rd_false /* force */, "partitions were assigned");
}
