/* What the programs with random faults share. They run rounds on librdkafka's mock cluster, each with
 * its own seed and cluster. A seed determines the faults, but not the timing of the threads. */

#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "rdkafka.h"
#include "rdkafka_mock.h"
#include "rdkafka_protocol.h"

/* How long anything may take that must succeed. */
#define TIMEOUT_S 90

#define FAIL(...) (fprintf(stderr, __VA_ARGS__), fprintf(stderr, " (seed %u)\n", seed), abort())

/* Repeats `step` until the condition holds, or fails with the message. */
#define AWAIT(condition, step, ...)                                                                \
        for (const double end = now() + TIMEOUT_S; !(condition); step)                             \
                if (now() > end)                                                                   \
        FAIL(__VA_ARGS__)

static unsigned seed, random_state;
static rd_kafka_mock_cluster_t *cluster;
/* The client in which the cluster runs. */
static rd_kafka_t *host;

/* Only for the main thread. */
static int pick(int count) {
        return rand_r(&random_state) % count;
}

static double now(void) {
        struct timespec time;

        clock_gettime(CLOCK_MONOTONIC, &time);
        return time.tv_sec + time.tv_nsec / 1e9;
}

/* `properties` has names and values in turn, and ends with NULL. */
static rd_kafka_conf_t *new_conf(const char *const *properties) {
        rd_kafka_conf_t *conf = rd_kafka_conf_new();
        char error[512];

        rd_kafka_conf_set(conf, "log_level", "2", NULL, 0);
        rd_kafka_conf_set(conf, "reconnect.backoff.ms", "50", NULL, 0);
        rd_kafka_conf_set(conf, "reconnect.backoff.max.ms", "1000", NULL, 0);
        rd_kafka_conf_set(conf, "socket.timeout.ms", "3000", NULL, 0);
        rd_kafka_conf_set(conf, "topic.metadata.refresh.interval.ms", "2000", NULL, 0);
        if (cluster)
                rd_kafka_conf_set(conf, "bootstrap.servers", rd_kafka_mock_cluster_bootstraps(cluster), NULL, 0);
        for (; *properties; properties += 2)
                if (rd_kafka_conf_set(conf, properties[0], properties[1], error, sizeof(error)))
                        FAIL("%s", error);
        return conf;
}

static rd_kafka_t *new_client(rd_kafka_type_t type, rd_kafka_conf_t *conf) {
        char error[512];
        rd_kafka_t *rk = rd_kafka_new(type, conf, error, sizeof(error));

        if (!rk)
                FAIL("%s", error);
        return rk;
}

static void start_cluster(int brokers) {
        host    = new_client(RD_KAFKA_PRODUCER, new_conf((const char *[]){NULL}));
        cluster = rd_kafka_mock_cluster_new(host, brokers);
}

static void stop_cluster(void) {
        rd_kafka_mock_cluster_destroy(cluster);
        cluster = NULL;
        rd_kafka_destroy(host);
}

static void on_alarm(int signal) {
        FAIL("a call to librdkafka does not return");
}

/* The arguments are the first seed, and the seconds after which no further round begins. */
static void run_rounds(int argc, char **argv, void (*run_round)(void)) {
        double end;

        if (argc != 3) {
                fprintf(stderr, "usage: %s SEED SECONDS\n", argv[0]);
                exit(2);
        }
        seed = strtoul(argv[1], NULL, 10);
        end  = now() + atof(argv[2]);
        signal(SIGALRM, on_alarm);
        do {
                fprintf(stderr, "seed %u\n", seed);
                random_state = seed;
                run_round();
                seed++;
        } while (now() < end);
}
