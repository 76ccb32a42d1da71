/* The composition of a syncer process. Each module owns one struct, which its header defines, so a file can only read
 * the state of modules before it in the order of syncer/README.md. Only the owner writes; tests/lint/layers.py checks
 * both. The network thread runs all modules. The pipeline's threads only read the pushes that they are given. */
#ifndef SY_SERVER_PROCESS_H
#define SY_SERVER_PROCESS_H

#include "common/log.h"
#include "common/text/json.h"
#include "syncer/merge/merge.h"
#include "syncer/server/conn_state.h"
#include "syncer/server/server.h"
#include "syncer/store/store.h"
#include "syncer/versions/pipeline.h"

#define SY_ELECTING_TEXT "taking over from a lost syncer: try again\n"
#define SY_ROLES 2 /* Learners and evaluators: enum dl_role. */

struct sy_traffic {
    uint64_t bytes_in, bytes_out;
};

struct sy_counters {
    uint64_t connections, upgrades_denied, protocol_errors, slow_closed;
    uint64_t visitors_closed; /* Connections that were no WebSockets, closed because there were too many. */
    uint64_t bytes_in, bytes_out, messages_in, messages_out;
    uint64_t join_bytes;          /* Sent to learners that have yet to receive some fragment for the first time. */
    uint64_t versions_skipped;    /* Versions that a slow reader never got, because a newer one came before its turn. */
    uint64_t push_memory_refused; /* Pushes that were refused because push_bytes_max was reached. */
    uint64_t refusals;            /* Connections that were refused before the core heard of them. */
    uint64_t commits, commit_failures;
    struct sy_traffic traffic[DL_SPEC_LEARNERS_MAX]; /* By learner id, since this process started. */
};

struct sy_server {
    /* Set when the process starts. */
    const struct sy_server_options *options;
    const struct dl_spec *spec;
    bool is_electing; /* It only holds the election of a takeover. */
    int64_t started_ns;
    struct lws_context *context;
    /* sy_server_actions, the only call from a lower module to a higher one. Ending a connection and beginning a
     * checkpoint are events of the core, whose actions must be carried out before its next event. */
    void (*run_actions)(struct sy_server *server);
    struct sy_core *core;
    struct sy_store *store;
    struct sy_pipeline *pipeline;
    struct sy_buffers *buffers; /* Lends memory for pushes and frames. */
    uint32_t members_max;
    uint64_t epoch;
    uint64_t run; /* The run's id (common/lineage.h); 0 without a state folder. */

    int64_t now_ns; /* Read once per callback. */

    /* Every module may report here. */
    struct dl_err fatal; /* rc != DL_OK: the process must end, and this says why. */
    struct sy_counters counters;
    struct dl_log_few refusals; /* Lines of connections and commands that were refused or ended. */

    /* The modules' states. */
    struct sy_conns *conns;
    struct sy_access *access;
    struct sy_http *http;
    struct sy_fragments *fragments;
    struct sy_lifetime *lifetime;
    struct sy_timer *timer;
    struct sy_cpu_sample *cpu;
    struct sy_files *files;
    struct sy_auditor *audit; /* NULL: another shard audits. */
    struct sy_times *times;
    struct sy_totals *totals;
    struct sy_allowances *tape;
    struct sy_tls *tls;
    struct sy_sockets *sockets;
    struct sy_push_memory *incoming;
    struct sy_site_code *site_code;
    struct sy_sites *sites;
    struct sy_checkpoints *checkpoints;
    struct sy_final_upload *final_upload;
    struct sy_history *history;
    struct sy_past *past;
    struct sy_mirror *mirrors; /* By member and local fragment; NULL until one is needed. */
    struct sy_transmit *transmit;
    struct sy_admitted *admission;
    struct sy_replication *replication; /* NULL: the shard has no term. */
    struct sy_takeover *takeover;       /* NULL: this process does not replace a lost syncer. */
    struct sy_artifacts *artifacts;     /* NULL: it keeps none. */
    struct sy_inbound *inbound;
    struct sy_dispatch *rounds;
    struct sy_ending *ending;
    struct sy_page_cache *pages;
    struct sy_health *health; /* NULL: there is no health port. */
    struct sy_shell *shell;
};

/* NULL: the member is not connected. */
struct sy_conn *sy_conn_of_member(struct sy_server *server, uint32_t member);
/* Threads for a merge, and for receiving; at least 1. */
uint32_t sy_server_threads(const struct sy_server_options *options);
void sy_count_traffic(struct sy_conn *conn, struct sy_traffic more);

#endif
