/* Sends the batches of all ready partitions of an idempotent producer in one Produce request.
 *
 * librdkafka builds a whole request for each batch, and handles the result of each. Both stay as they
 * are, and with them retries and sequence numbers. Only the bytes on the wire are shared:
 *
 *   request for a/0 --.                                     .--> response for a/0
 *   request for a/1 --+--> one request ---> one response ---+--> response for a/1
 *   request for b/0 --'                                     '--> response for b/0
 *
 * To the rest of librdkafka, the joined request is one like any other. It can time out, be purged or
 * lose its connection, and all its batches then get that error. It is never repeated: their records
 * go back to their partitions, and from there into new requests.
 *
 * A broker serves the requests of a connection one after another, and each waits for the replicas.
 * More requests in flight would only make each one smaller. So a request waits for the responses to
 * the earlier ones, unless there are enough records to fill it.
 *
 * Writers that wait for their results would then form two groups, each of which waits for the other's
 * request. So after a response, a producer with a short linger *gathers*: it waits until as many records
 * have been added as that response has confirmed, but at most for a part of its round trip.
 *
 * A broker that enforces a quota responds at once, and then reads nothing from the connection for the
 * throttle time in its response (KIP-219). A request that is sent meanwhile could time out with an
 * unknown result, so the records wait in their partitions instead.
 *
 * A partition has one batch in flight (patch 90), so no request names a partition twice. */

#include "rdkafka_int.h"
#include "rdkafka_broker.h"
#include "rdkafka_partition.h"

/* From this version of Produce, it is the client that waits for the throttle time. */
#define FIRST_VERSION_WITH_CLIENT_THROTTLING 6
/* With this half-life, `accepted_bytes` covers about the ten seconds for which Kafka measures a quota. */
#define ACCEPTED_HALF_LIFE_US (5 * 1000 * 1000)
/* A request can be sent behind open ones if the broker has accepted this many times their size. */
#define ACCEPTED_PER_OPEN_BYTE 4
/* A producer gathers for at most this part of a round trip, and no longer than Java's lingers. */
#define GATHER_DIVISOR 2
#define MAX_GATHER_US (5 * 1000)

/* A batch in a request. */
struct batch {
        /* The request that librdkafka has built for this batch alone. It owns the records. */
        rd_kafka_buf_t *buffer;
        /* The size of the encoded records, which come last in that request. */
        size_t records_size;
        /* The partition's element in the response. It is empty if the response has none. */
        rd_slice_t result;
};

struct sluice_produce_request {
        /* Elements of the type `struct batch`. They are sorted by partition before they are sent. */
        rd_list_t batches;
        /* The sum of the sizes of their own requests. The joined request is smaller. */
        size_t size;
        int records;
        rd_ts_t sent_at;
};

static rd_kafka_toppar_t *partition_of(const struct batch *batch) {
        return batch->buffer->rkbuf_batch.rktp;
}

static const rd_kafkap_str_t *topic_of(const struct batch *batch) {
        return partition_of(batch)->rktp_rkt->rkt_topic;
}

/* Returns the size up to which librdkafka fills a request. Only a single record can exceed it. */
static size_t max_request_size(const rd_kafka_broker_t *rkb) {
        const rd_kafka_conf_t *conf = &rkb->rkb_rk->rk_conf;

        return RD_MIN(conf->max_msg_size, conf->batch_size);
}

static void write_slice(rd_kafka_buf_t *buffer, rd_slice_t slice) {
        const void *bytes;
        size_t size;

        while ((size = rd_slice_reader(&slice, &bytes)))
                rd_kafka_buf_write(buffer, bytes, size);
}

/* Quotas */

/* Returns how many bytes the broker has recently accepted without throttling. */
static size_t recently_accepted(struct sluice_sender *sender, rd_ts_t now) {
        const rd_ts_t halvings = (now - sender->halved_at) / ACCEPTED_HALF_LIFE_US;

        if (halvings > 0) {
                sender->accepted_bytes = halvings < 32 ? sender->accepted_bytes >> halvings : 0;
                sender->halved_at += halvings * ACCEPTED_HALF_LIFE_US;
        }
        return sender->accepted_bytes;
}

/* Notes the response to a request of this size. */
static void note_throttle_time(struct sluice_sender *sender, size_t size, int32_t throttle_ms) {
        const rd_ts_t now = rd_clock();

        if (throttle_ms > 0) {
                sender->throttled_until = now + (rd_ts_t)throttle_ms * 1000;
                sender->accepted_bytes  = 0;
        } else {
                sender->accepted_bytes = recently_accepted(sender, now) + size;
        }
}

/* Returns whether a request can be sent behind the open ones, although their responses may bring a
 * throttle time. That time is short if they are small compared with what the quota has just allowed. */
static rd_bool_t may_pipeline(rd_kafka_broker_t *rkb, rd_ts_t now) {
        const size_t open_bytes = rkb->rkb_sender.open_requests * max_request_size(rkb);

        return open_bytes <= recently_accepted(&rkb->rkb_sender, now) / ACCEPTED_PER_OPEN_BYTE;
}

/* Gathering */

/* Must be called before the writers get their results. */
static void start_gathering(rd_kafka_broker_t *rkb, const struct sluice_produce_request *answered) {
        const rd_ts_t linger = rkb->rkb_rk->rk_conf.buffering_max_us;
        const rd_ts_t now    = rd_clock();

        if (linger == 0 || linger >= MAX_GATHER_US)
                return;
        rkb->rkb_sender.gather_until = now + RD_MIN((now - answered->sent_at) / GATHER_DIVISOR, MAX_GATHER_US);
        rd_atomic64_set(&rkb->rkb_sender.awaited_records, answered->records);
}

static rd_bool_t is_gathering(struct sluice_sender *sender, rd_ts_t now) {
        return now < sender->gather_until && rd_atomic64_get(&sender->awaited_records) > 0;
}

/* Responses */

struct partition_id {
        rd_kafkap_str_t topic;
        int32_t partition;
};

static int compare_with_id(const void *key, const void *element) {
        const struct partition_id *id = key;
        const struct batch *batch     = *(struct batch *const *)element;
        const int by_topic            = rd_kafkap_str_cmp(&id->topic, topic_of(batch));

        return by_topic ? by_topic : RD_CMP(id->partition, partition_of(batch)->rktp_partition);
}

/* Reads one partition's element of a response, and notes it in the batch that it belongs to. */
static rd_bool_t read_result(rd_kafka_buf_t *response, rd_kafkap_str_t topic, rd_list_t *batches) {
        const int log_decode_errors = LOG_ERR;
        const int16_t version       = rd_kafka_buf_ApiVersion(response);
        rd_slice_t result           = response->rkbuf_reader;
        struct partition_id id      = {.topic = topic};
        struct batch **batch;

        rd_kafka_buf_read_i32(response, &id.partition);
        rd_kafka_buf_skip(response, 2 /* ErrorCode */ + 8 /* BaseOffset */);
        if (version >= 2)
                rd_kafka_buf_skip(response, 8 /* LogAppendTimeMs */);
        if (version >= 5)
                rd_kafka_buf_skip(response, 8 /* LogStartOffset */);
        if (version >= 8) {
                int32_t record_errors;

                rd_kafka_buf_read_arraycnt(response, &record_errors, -1);
                if (record_errors < 0)
                        rd_kafka_buf_parse_fail(response, "%s", "RecordErrors is null");
                while (record_errors-- > 0) {
                        rd_kafka_buf_skip(response, 4 /* BatchIndex */);
                        rd_kafka_buf_skip_str(response); /* BatchIndexErrorMessage */
                        rd_kafka_buf_skip_tags(response);
                }
                rd_kafka_buf_skip_str(response); /* ErrorMessage */
        }
        rd_kafka_buf_skip_tags(response);

        result.end = rd_slice_abs_offset(&response->rkbuf_reader);
        batch = bsearch(&id, batches->rl_elems, rd_list_cnt(batches), sizeof(*batch), compare_with_id);
        if (batch)
                (*batch)->result = result;
        return rd_true;

err_parse:
        return rd_false;
}

/* Finds the result of each batch in a response, the fields that follow the topics, and among them the
 * time for which the client must wait. Returns false if the response is malformed. */
static rd_bool_t
read_response(rd_kafka_buf_t *response, rd_list_t *batches, rd_slice_t *common_fields, int32_t *throttle_ms) {
        const int log_decode_errors = LOG_ERR;
        int32_t topics;

        rd_kafka_buf_read_arraycnt(response, &topics, RD_KAFKAP_TOPICS_MAX);
        while (topics-- > 0) {
                rd_kafkap_str_t topic;
                int32_t partitions;

                rd_kafka_buf_read_str(response, &topic);
                if (topic.len < 0)
                        rd_kafka_buf_parse_fail(response, "%s", "Name is null");
                rd_kafka_buf_read_arraycnt(response, &partitions, RD_KAFKAP_PARTITIONS_MAX);
                while (partitions-- > 0)
                        if (!read_result(response, topic, batches))
                                return rd_false;
                rd_kafka_buf_skip_tags(response);
        }

        *common_fields = response->rkbuf_reader;
        if (rd_kafka_buf_ApiVersion(response) >= FIRST_VERSION_WITH_CLIENT_THROTTLING)
                rd_kafka_buf_read_i32(response, throttle_ms);
        else if (rd_kafka_buf_ApiVersion(response) >= 1)
                rd_kafka_buf_skip(response, 4 /* ThrottleTimeMs */);
        rd_kafka_buf_skip_tags(response);
        return rd_true;

err_parse:
        return rd_false;
}

/* Returns the response that a batch would have got to its own request. */
static rd_kafka_buf_t *
response_for(const struct batch *batch, const rd_kafka_buf_t *response, rd_slice_t common_fields) {
        const size_t size = 4 /* topics */ + RD_KAFKAP_STR_SIZE(topic_of(batch)) + 4 /* partitions */ +
                            rd_slice_remains(&batch->result) + 1 /* tags */ +
                            rd_slice_remains(&common_fields);
        rd_kafka_buf_t *own = rd_kafka_buf_new0(1, 0, response->rkbuf_flags & RD_KAFKA_OP_F_FLEXVER);

        /* librdkafka reads strings only from contiguous memory. */
        rd_buf_write_ensure_contig(&own->rkbuf_buf, size);
        own->rkbuf_reqhdr = response->rkbuf_reqhdr;
        own->rkbuf_rkb    = response->rkbuf_rkb;
        rd_kafka_broker_keep(own->rkbuf_rkb);

        rd_kafka_buf_write_arraycnt(own, 1);
        rd_kafka_buf_write_kstr(own, topic_of(batch));
        rd_kafka_buf_write_arraycnt(own, 1);
        write_slice(own, batch->result);
        rd_kafka_buf_write_tags_empty(own);
        write_slice(own, common_fields);
        rd_slice_init_full(&own->rkbuf_reader, &own->rkbuf_buf);
        return own;
}

/* Passes on to each batch its part of the response, or the error of the whole request. */
static void on_response(rd_kafka_t *rk,
                        rd_kafka_broker_t *rkb,
                        rd_kafka_resp_err_t err,
                        rd_kafka_buf_t *response,
                        rd_kafka_buf_t *sent,
                        void *opaque) {
        /* librdkafka would report a batch without a readable result as not written, although it may
         * be. After this error, it sends the batch again, and the broker recognises a duplicate. */
        const rd_kafka_resp_err_t result_lost  = RD_KAFKA_RESP_ERR__TRANSPORT;
        struct sluice_produce_request *request = opaque;
        rd_slice_t common_fields               = RD_ZERO_INIT;
        int32_t throttle_ms                    = 0;
        struct batch *batch;
        int index;

        rkb->rkb_sender.open_requests--;

        /* The header of the response was malformed. */
        if (err == RD_KAFKA_RESP_ERR__UNDERFLOW)
                err = result_lost;
        if (!err && !read_response(response, &request->batches, &common_fields, &throttle_ms))
                err = result_lost;

        if (!err) {
                note_throttle_time(&rkb->rkb_sender, request->size, throttle_ms);
                start_gathering(rkb, request);
        } else if (rd_kafka_buf_was_sent(sent)) {
                /* Only a retry can tell whether these batches are stored, and the broker reads a new
                 * connection at once. */
                rkb->rkb_sender.throttled_until = 0;
        }

        RD_LIST_FOREACH(batch, &request->batches, index) {
                /* The handler decides by this flag whether the broker can have stored the records. */
                batch->buffer->rkbuf_flags |= sent->rkbuf_flags & RD_KAFKA_OP_F_SENT;

                if (err) {
                        rd_kafka_handle_Produce(rk, rkb, err, NULL, batch->buffer, NULL);
                } else if (rd_slice_size(&batch->result) == 0) {
                        rd_kafka_handle_Produce(rk, rkb, result_lost, NULL, batch->buffer, NULL);
                } else {
                        rd_kafka_buf_t *own = response_for(batch, response, common_fields);

                        rd_kafka_handle_Produce(rk, rkb, err, own, batch->buffer, NULL);
                        rd_kafka_buf_destroy(own);
                }
                rd_kafka_buf_destroy(batch->buffer);
        }
        rd_list_destroy(&request->batches);
        rd_free(request);
}

/* Requests */

static int compare_batches(const void *left, const void *right) {
        const struct partition_id id = {.topic     = *topic_of(left),
                                        .partition = partition_of(left)->rktp_partition};

        return compare_with_id(&id, &right);
}

/* Returns the index after the last of the sorted batches that have the same topic as `first`. */
static int end_of_topic(const rd_list_t *batches, int first) {
        const rd_kafkap_str_t *topic = topic_of(rd_list_elem(batches, first));
        int end                      = first + 1;

        while (end < rd_list_cnt(batches) && !rd_kafkap_str_cmp(topic, topic_of(rd_list_elem(batches, end))))
                end++;
        return end;
}

/* Writes a partition's element of the request, and frees the bytes of the batch's own request. */
static void move_batch(rd_kafka_buf_t *joined, struct batch *batch) {
        rd_buf_t *own = &batch->buffer->rkbuf_buf;
        /* In flexible versions (KIP-482), the empty tags of the partition and the topic follow. */
        const size_t tags_size = joined->rkbuf_flags & RD_KAFKA_OP_F_FLEXVER ? 2 : 0;
        rd_slice_t records;

        rd_slice_init(&records, own, rd_buf_len(own) - tags_size - batch->records_size, batch->records_size);
        rd_kafka_buf_write_i32(joined, partition_of(batch)->rktp_partition);
        rd_kafka_buf_write_arraycnt(joined, batch->records_size);
        write_slice(joined, records);
        rd_kafka_buf_write_tags_empty(joined);

        rd_buf_destroy(own);
        rd_buf_init(own, 0, 0);
}

/* Returns one request with all these batches. */
static rd_kafka_buf_t *join_batches(rd_kafka_broker_t *rkb, struct sluice_produce_request *request) {
        rd_list_t *batches                = &request->batches;
        const struct batch *first         = rd_list_first(batches);
        const rd_kafka_topic_conf_t *conf = &partition_of(first)->rktp_rkt->rkt_conf;
        const int16_t version             = rd_kafka_buf_ApiVersion(first->buffer);
        rd_kafka_buf_t *joined            = rd_kafka_buf_new_flexver_request(
            rkb, RD_KAFKAP_Produce, 1, request->size, first->buffer->rkbuf_flags & RD_KAFKA_OP_F_FLEXVER);
        struct batch *batch;
        int topics = 0;
        int index;

        for (index = 0; index < rd_list_cnt(batches); index = end_of_topic(batches, index))
                topics++;

        rd_kafka_buf_ApiVersion_set(joined, version, first->buffer->rkbuf_features);
        if (version >= 3)
                rd_kafka_buf_write_kstr(joined, rkb->rkb_rk->rk_eos.transactional_id);
        /* Idempotence requires the same value for all topics. */
        rd_kafka_buf_write_i16(joined, conf->required_acks);
        rd_kafka_buf_write_i32(joined, conf->request_timeout_ms);
        rd_kafka_buf_write_arraycnt(joined, topics);
        for (index = 0; index < rd_list_cnt(batches);) {
                const int end = end_of_topic(batches, index);

                rd_kafka_buf_write_kstr(joined, topic_of(rd_list_elem(batches, index)));
                rd_kafka_buf_write_arraycnt(joined, end - index);
                for (; index < end; index++)
                        move_batch(joined, rd_list_elem(batches, index));
                rd_kafka_buf_write_tags_empty(joined);
        }

        /* A timeout closes the connection, and leaves the results of all batches unknown. A record
         * that is about to expire must not cause that, so the latest expiry counts. librdkafka
         * limits it to socket.timeout.ms. */
        joined->rkbuf_rel_timeout = 0;
        RD_LIST_FOREACH(batch, batches, index)
                joined->rkbuf_abs_timeout = RD_MAX(joined->rkbuf_abs_timeout, batch->buffer->rkbuf_abs_timeout);
        return joined;
}

/* Puts the request that was being filled into the broker's output queue. */
static void send_request(rd_kafka_broker_t *rkb) {
        struct sluice_sender *sender           = &rkb->rkb_sender;
        struct sluice_produce_request *request = sender->next_request;
        rd_kafka_buf_t *buffer;

        sender->next_request = NULL;
        sender->open_requests++;
        request->sent_at = rd_clock();
        if (rd_list_cnt(&request->batches) == 1) {
                /* Nothing needs to be copied, and this batch can be a record of any size. */
                buffer = ((struct batch *)rd_list_first(&request->batches))->buffer;
                rd_kafka_buf_keep(buffer);
        } else {
                rd_list_sort(&request->batches, compare_batches);
                buffer = join_batches(rkb, request);
        }
        rd_kafka_broker_buf_enq_replyq(rkb, buffer, RD_KAFKA_NO_REPLYQ, on_response, request);
}

/* Takes the request that librdkafka has built for a batch, in place of the broker's output queue. */
void sluice_add_batch(rd_kafka_broker_t *rkb, rd_kafka_buf_t *buffer, size_t records_size) {
        struct sluice_sender *sender = &rkb->rkb_sender;
        const size_t size            = rd_buf_len(&buffer->rkbuf_buf);
        struct batch *batch          = rd_calloc(1, sizeof(*batch));

        /* `has_room` cannot see the headers of records, or the records that have arrived since. */
        if (sender->next_request && sender->next_request->size + size > max_request_size(rkb)) {
                send_request(rkb);
                sender->has_backlog = rd_true;
        }
        if (!sender->next_request) {
                sender->next_request = rd_calloc(1, sizeof(*sender->next_request));
                rd_list_init(&sender->next_request->batches, 1, rd_free);
        }
        batch->buffer       = buffer;
        batch->records_size = records_size;
        rd_list_add(&sender->next_request->batches, batch);
        sender->next_request->size += size;
        sender->next_request->records += rd_kafka_msgq_len(&buffer->rkbuf_batch.msgq);
}

/* Turns. A producer can know thousands of partitions, and visits only those that have records. */

void sluice_init_sender(struct sluice_sender *sender) {
        TAILQ_INIT(&sender->active);
        TAILQ_INIT(&sender->activated);
        rd_atomic64_init(&sender->added_bytes, 0);
        rd_atomic64_init(&sender->awaited_records, 0);
}

/* The caller holds the partition's lock. */
static void activate(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        rktp->rktp_turn.is_active = rd_true;
        rd_kafka_broker_lock(rkb);
        TAILQ_INSERT_TAIL(&rkb->rkb_sender.activated, rktp, rktp_turn.link);
        rd_kafka_broker_unlock(rkb);
}

static void take_activated(rd_kafka_broker_t *rkb) {
        rd_kafka_broker_lock(rkb);
        TAILQ_CONCAT(&rkb->rkb_sender.active, &rkb->rkb_sender.activated, rktp_turn.link);
        rd_kafka_broker_unlock(rkb);
}

/* The caller holds the partition's lock. */
static void deactivate(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        rktp->rktp_turn.is_active = rd_false;
        TAILQ_REMOVE(&rkb->rkb_sender.active, rktp, rktp_turn.link);
}

/* The broker has become the partition's leader. The caller holds the partition's lock. */
void sluice_join_sender(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        if (rd_kafka_is_idempotent(rkb->rkb_rk))
                activate(rkb, rktp);
}

/* The broker is no longer the partition's leader. The caller holds the partition's lock. */
void sluice_leave_sender(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        if (!rktp->rktp_turn.is_active)
                return;
        take_activated(rkb);
        deactivate(rkb, rktp);
}

/* Notes a new record of a partition, and returns whether the leader's thread must wake up for it. The
 * caller holds the partition's lock. */
rd_bool_t sluice_note_record(rd_kafka_toppar_t *rktp, const rd_kafka_msg_t *rkm) {
        rd_kafka_broker_t *rkb = rktp->rktp_broker;
        const size_t size      = rd_kafka_msg_wire_size(rkm, 2 /* the current record format */);
        rd_bool_t is_last_awaited;
        size_t added_bytes;

        if (!rkb || !rd_kafka_is_idempotent(rkb->rkb_rk))
                return rd_false;
        added_bytes     = rd_atomic64_add(&rkb->rkb_sender.added_bytes, size);
        is_last_awaited = rd_atomic64_sub(&rkb->rkb_sender.awaited_records, 1) == 0;
        if (!rktp->rktp_turn.is_active) {
                activate(rkb, rktp);
                return rd_true;
        }
        if (is_last_awaited)
                return rd_true;
        /* This record is the one that fills a request. */
        return added_bytes >= max_request_size(rkb) && added_bytes - size < max_request_size(rkb);
}

static rd_bool_t may_start_request(rd_kafka_broker_t *rkb, rd_ts_t now) {
        struct sluice_sender *sender = &rkb->rkb_sender;

        if (now < sender->throttled_until || !may_pipeline(rkb, now))
                return rd_false;
        if (rd_kafka_bufq_cnt(&rkb->rkb_outbufs) >= rkb->rkb_rk->rk_conf.queue_backpressure_thres)
                return rd_false;
        if ((sender->open_requests == 0 && !is_gathering(sender, now)) || sender->has_backlog)
                return rd_true;
        return (size_t)rd_atomic64_get(&sender->added_bytes) >= max_request_size(rkb);
}

/* Returns whether the partition's next batch is likely to fit into the request that is being filled.
 * A batch cannot be taken back, and one that does not fit costs a request of its own. */
static rd_bool_t has_room(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        const struct sluice_produce_request *request = rkb->rkb_sender.next_request;
        size_t size;

        if (!request || rd_atomic32_get(&rktp->rktp_msgs_inflight) > 0)
                return rd_true;
        size = RD_KAFKAP_REQHDR_SIZE + RD_KAFKAP_STR_SIZE(rkb->rkb_rk->rk_client_id) +
               RD_KAFKAP_STR_SIZE(rktp->rktp_rkt->rkt_topic) + RD_KAFKAP_MSGSET_V2_SIZE;
        rd_kafka_toppar_lock(rktp);
        size += rd_kafka_msgq_size(&rktp->rktp_msgq);
        size += rd_kafka_msgq_len(&rktp->rktp_msgq) * RD_KAFKAP_MESSAGE_V2_MAX_OVERHEAD;
        rd_kafka_toppar_unlock(rktp);
        return request->size + size <= max_request_size(rkb);
}

/* Returns whether the partition has left the active ones, because it has no more records. */
static rd_bool_t deactivate_if_empty(rd_kafka_broker_t *rkb, rd_kafka_toppar_t *rktp) {
        rd_bool_t is_empty;

        /* This is read before the queue, which a failed batch joins again before it leaves the count. */
        if (rd_atomic32_get(&rktp->rktp_msgs_inflight) > 0)
                return rd_false;
        rd_kafka_toppar_lock(rktp);
        is_empty = RD_KAFKA_MSGQ_EMPTY(&rktp->rktp_msgq);
        if (is_empty)
                deactivate(rkb, rktp);
        rd_kafka_toppar_unlock(rktp);
        return is_empty;
}

/* Replaces librdkafka's loop over all partitions of a broker. The active partitions get a turn until
 * a request is full, and then go behind those that have had none. Returns the number of records sent. */
int sluice_serve_partitions(rd_kafka_broker_t *rkb,
                            rd_kafka_pid_t pid,
                            rd_ts_t now,
                            rd_ts_t *next_wakeup,
                            rd_bool_t do_timeout_scan,
                            rd_bool_t may_send,
                            rd_bool_t flushing) {
        struct sluice_sender *sender    = &rkb->rkb_sender;
        struct sluice_partitions served = TAILQ_HEAD_INITIALIZER(served);
        rd_bool_t is_filling            = may_send && may_start_request(rkb, now);
        rd_kafka_toppar_t *rktp, *next;
        int records = 0;

        if (is_filling) {
                sender->has_backlog = rd_false;
                rd_atomic64_set(&sender->added_bytes, 0);
                /* A record that still lingered would make its writer wait for the request after this. */
                flushing |= sender->gather_until > 0;
                sender->gather_until = 0;
        }
        if (now < sender->gather_until)
                *next_wakeup = RD_MIN(*next_wakeup, sender->gather_until);
        if (now < sender->throttled_until)
                *next_wakeup = RD_MIN(*next_wakeup, sender->throttled_until);
        take_activated(rkb);

        TAILQ_FOREACH_SAFE(rktp, &sender->active, rktp_turn.link, next) {
                if (is_filling && (sender->has_backlog || !has_room(rkb, rktp))) {
                        sender->has_backlog = rd_true;
                        is_filling          = rd_false;
                }
                if (!is_filling && !do_timeout_scan)
                        break;

                records += rd_kafka_toppar_producer_serve(rkb, rktp, pid, now, next_wakeup, do_timeout_scan,
                                                          is_filling, flushing);
                sluice_return_unsent(rktp);

                if (!deactivate_if_empty(rkb, rktp) && is_filling) {
                        TAILQ_REMOVE(&sender->active, rktp, rktp_turn.link);
                        TAILQ_INSERT_TAIL(&served, rktp, rktp_turn.link);
                }
        }
        TAILQ_CONCAT(&sender->active, &served, rktp_turn.link);

        if (sender->next_request)
                send_request(rkb);
        return records;
}
