/* Presents a HELLO to the core's admission rules (syncer/core/members/admission.h) and carries out their ruling:
 * disconnects outvoted members, switches the layout, and stores the job's tensors, model description and data
 * identity. */
#include "syncer/server/admission.h"

#include "syncer/core/members/admission.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/spec/model_config.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"
#include "syncer/server/layout.h"
#include "syncer/server/tape.h"

/* Compares a built-in trainer's tensors with those that follow from the syncer's manifest. */
static enum dl_rc compare_with_manifest(const struct dl_spec *spec, const struct dl_layout *theirs, struct dl_err *err)
{
    uint32_t count = dl_model_tensor_count(&spec->training.model);
    DL_AUTO_FREE struct dl_tensor *tensors = calloc(count, sizeof *tensors);
    if (tensors == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the table of %u tensors", count);
    }
    dl_model_tensors(&spec->training.model, tensors);
    struct dl_layout *ours = NULL;
    enum dl_rc rc = dl_layout_for_job(&spec->sync, tensors, count, theirs->fragment_count, &ours, err);
    rc = rc == DL_OK ? dl_layout_compare(ours, theirs, err) : rc;
    dl_layout_free(ours);
    return rc;
}

static enum dl_rc apply(const struct sy_conn *conn, const struct dl_wire_hello *hello, const struct dl_layout *theirs,
                        struct sy_ruling *ruling, struct dl_wire_refuse *refuse)
{
    struct sy_server *server = conn->server;
    struct sy_application application = {
        .hello = hello, .layout_hash = theirs->hash, .is_site = conn->credential.holder == DL_HOLDER_SITE};
    struct dl_err from_manifest, from_job;
    char difference[2 * DL_WIRE_TEXT_MAX];
    if (sy_hello_is_built_in(hello) && compare_with_manifest(server->spec, theirs, &from_manifest) != DL_OK) {
        application.manifest_difference = from_manifest.text;
    }
    if (server->fragments->layout != NULL && dl_layout_compare(server->fragments->layout, theirs, &from_job) != DL_OK) {
        snprintf(difference, sizeof difference, "%.170s (here: the job's tensors%s%s)", from_job.text,
                 server->admission->layout_from[0] != 0 ? ", brought by " : "", server->admission->layout_from);
        application.layout_difference = difference;
    }
    return sy_core_on_application(server->core, &application, ruling, refuse);
}

static void dismiss(struct sy_server *server, const struct sy_ruling *ruling)
{
    for (struct sy_conn *conn = server->conns->first; conn != NULL && ruling->dismissal != NULL; conn = conn->next) {
        if (conn->member != SY_NO_MEMBER && (ruling->dismisses_evaluators || conn->role == DL_ROLE_LEARNER)) {
            sy_conn_end(conn, SY_LEAVE_PROTOCOL, LWS_CLOSE_STATUS_POLICY_VIOLATION, ruling->dismissal);
        }
    }
}

static bool is_layout_in_use(const struct sy_server *server)
{
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        const struct sy_held_fragment *fragment = &server->fragments->held[i];
        if (fragment->pushes != NULL || fragment->frames != NULL || fragment->busy) {
            return true;
        }
    }
    return false;
}

/* An evaluator or a C trainer may have brought the stored table, without a description of the model. */
static bool adds_description(const struct sy_server *server, const struct dl_wire_hello *hello)
{
    struct sy_store_layout stored;
    return server->spec->sync.trust != DL_TRUST_OPEN &&
           dl_tensors_description(hello->tensors, hello->tensors_bytes).size > 0 &&
           sy_store_get_layout(server->store, &stored) == DL_OK &&
           dl_tensors_description(stored.tensors, stored.tensors_bytes).size == 0;
}

/* Makes an accepted applicant's tensors the job's. Takes `*theirs` if the layout changes. */
static enum dl_rc keep_tensors(struct sy_server *server, const struct dl_wire_hello *hello, struct dl_layout **theirs,
                               bool describes_job, struct dl_err *err)
{
    const struct sy_store_layout table = {.kind = (*theirs)->kind,
                                          .fragments = (*theirs)->fragment_count,
                                          .hash = (*theirs)->hash,
                                          .tensors = hello->tensors,
                                          .tensors_bytes = hello->tensors_bytes};
    bool is_new = server->fragments->layout == NULL || server->fragments->layout->hash != table.hash;
    if (is_new && is_layout_in_use(server)) {
        (void)dl_err_set(err, DL_EINVAL, "pushes with the previous tensors are still being dropped");
        return DL_AGAIN;
    }
    enum dl_rc rc = DL_OK;
    if (is_new) {
        memcpy(server->admission->layout_from, hello->uid, sizeof server->admission->layout_from);
        rc = sy_server_use_layout(server, dl_take(*theirs), err);
    }
    if (is_new || describes_job) { /* The proposal may be for other tensors. */
        sy_describers_release(&server->admission->describers);
        server->admission->describers = (struct sy_describers){0};
    }
    bool is_stored =
        rc == DL_OK && server->store != NULL && (is_new || describes_job || adds_description(server, hello));
    return is_stored ? sy_store_set_layout(server->store, &table, err) : rc;
}

static enum dl_rc read_histories(struct sy_server *server, const struct sy_revisions *revisions, struct dl_err *err)
{
    struct sy_admitted *kept = server->admission;
    enum dl_rc rc =
        sy_store_read_history(server->store, kept->data.revision, kept->data_before, sizeof kept->data_before, err);
    return rc == DL_OK ? sy_store_read_history(server->store, revisions->earlier[0].number, kept->outdated_before,
                                               sizeof kept->outdated_before, err)
                       : rc;
}

enum dl_rc sy_server_restore_data(struct sy_server *server, struct dl_err *err)
{
    uint32_t wanted = server->spec->training.data.revision;
    struct sy_revisions revisions;
    struct sy_store_totals totals;
    sy_store_get_totals(server->store, &totals);
    enum dl_rc rc = sy_store_read_revisions(server->store, &revisions, err);
    bool waits = rc == DL_OK && !server->options->begins_revision && totals.rounds_merged > 0 &&
                 revisions.current != 0 && revisions.current < wanted;
    if (waits) {
        dl_info("data revision %u begins with its first learner, and revision %u goes on until then", wanted,
                revisions.current);
    }
    rc = rc == DL_OK
             ? sy_store_open_data(server->store, waits ? revisions.current : wanted, &server->admission->data, err)
             : rc;
    rc = rc == DL_OK ? sy_store_read_revisions(server->store, &revisions, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    sy_core_restore_revisions(server->core, &revisions);
    return read_histories(server, &revisions, err);
}

const char *sy_server_data_before(const struct sy_server *server, uint32_t member)
{
    return sy_core_has_outdated_data(server->core, member) ? server->admission->outdated_before
                                                           : server->admission->data_before;
}

void sy_server_data_warning(const struct sy_server *server, char *out, size_t size)
{
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->state == SY_CONN_JOINED && sy_core_has_outdated_data(server->core, conn->member)) {
            snprintf(out, size,
                     "learner %u still trains on earlier data than training.data.revision %u, and its position in "
                     "them is not recorded: replace it",
                     conn->learner, server->spec->training.data.revision);
            return;
        }
    }
}

static void keep_data(struct sy_server *server)
{
    const char *identity = sy_core_data_identity(server->core);
    if (strcmp(identity, server->admission->data.identity) == 0) {
        return;
    }
    snprintf(server->admission->data.identity, sizeof server->admission->data.identity, "%s", identity);
    dl_info("data %s", identity);
    struct dl_err err;
    if (server->store != NULL && sy_store_keep_data(server->store, &server->admission->data, &err) != DL_OK) {
        dl_warn("the data identity could not be stored, so a restart will not know it: %s", err.text);
    }
}

static void refuse_for_error(enum dl_rc rc, const struct dl_err *err, struct dl_wire_refuse *refuse)
{
    refuse->code = rc == DL_EPROTO ? DL_REFUSE_MALFORMED : rc == DL_AGAIN ? DL_REFUSE_BUSY : DL_REFUSE_LAYOUT;
    snprintf(refuse->text, sizeof refuse->text, "%.*s", (int)sizeof refuse->text - 1, err->text);
}

/* The operator reads the model's size from /status, and restarts this syncer with the resources for it. */
static enum dl_rc check_sized_for(struct sy_server *server, const struct dl_layout *layout, struct dl_err *err)
{
    if (server->options->parameters_max == 0 || layout->elements <= server->options->parameters_max) {
        return DL_OK;
    }
    server->admission->parameters_waiting = DL_MAX(server->admission->parameters_waiting, layout->elements);
    snprintf(err->text, sizeof err->text, "the operator is sizing the syncers for %" PRIu64 " parameters",
             layout->elements);
    return DL_AGAIN;
}

bool sy_server_admits(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_refuse *refuse)
{
    struct sy_server *server = conn->server;
    struct dl_layout *theirs = NULL;
    struct sy_ruling ruling;
    struct dl_err err;
    /* Rounds may be under way for provisional tensors, so the number of fragments never falls again. */
    uint32_t fragments_min = server->fragments->layout != NULL ? server->fragments->layout->fragment_count : 1;
    enum dl_rc rc = sy_server_build_layout(server, hello->tensors, hello->tensors_bytes, fragments_min, &theirs, &err);
    bool may_be_adopted =
        rc == DL_OK && (server->fragments->layout == NULL ||
                        (server->fragments->layout->elements < theirs->elements && !is_layout_in_use(server)));
    rc = may_be_adopted ? check_sized_for(server, theirs, &err) : rc;
    rc = may_be_adopted && rc == DL_OK ? sy_server_check_memory(server, theirs, &err) : rc;
    if (rc != DL_OK) {
        dl_layout_free(theirs);
        refuse_for_error(rc, &err, refuse);
        return false;
    }
    assert(theirs != NULL);
    rc = apply(conn, hello, theirs, &ruling, refuse);
    if (rc == DL_OK) {
        dismiss(server, &ruling);
        keep_data(server);
        rc = keep_tensors(server, hello, &theirs, ruling.describes_job, &err);
        if (rc != DL_OK) {
            refuse_for_error(rc, &err, refuse);
        }
    }
    dl_layout_free(theirs);
    return rc == DL_OK;
}

/* --- the model's description -------------------------------------------------------------------------------------- */

static bool has_description(const struct sy_conn *conn, struct sy_store_layout *stored)
{
    const struct sy_server *server = conn->server;
    return conn->role == DL_ROLE_LEARNER && server->options->shard == 0 && server->store != NULL &&
           sy_store_get_layout(server->store, stored) == DL_OK;
}

/* Returns whether the learner's description has become the job's. */
static bool adopt_description(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    struct sy_describers *describers = &server->admission->describers;
    struct sy_store_layout table;
    if (!has_description(conn, &table) || describers->stances[conn->learner] != SY_STANCE_PROPOSES) {
        return false;
    }
    bool connected[DL_SPEC_LEARNERS_MAX] = {false};
    for (const struct sy_conn *other = server->conns->first; other != NULL; other = other->next) {
        if (other->member != SY_NO_MEMBER && other->role == DL_ROLE_LEARNER) {
            connected[other->learner] = true;
        }
    }
    if (!sy_describers_is_decided(describers, connected)) {
        return false;
    }
    struct dl_err err;
    table.tensors = describers->proposal;
    table.tensors_bytes = describers->proposal_bytes;
    if (sy_store_set_layout(server->store, &table, &err) != DL_OK) {
        dl_warn_some("exports keep the model's earlier description: %s", err.text);
        return false;
    }
    sy_describers_adopted(describers);
    if (sy_tape_note(conn, "described", 0, "")) {
        dl_info("exports now have the model's description from learner=%u uid=%s", conn->learner, conn->uid);
    }
    return true;
}

static bool is_alone(const struct sy_conn *conn)
{
    for (const struct sy_conn *other = conn->server->conns->first; other != NULL; other = other->next) {
        if (other != conn && other->member != SY_NO_MEMBER && other->role == DL_ROLE_LEARNER) {
            return false;
        }
    }
    return true;
}

void sy_server_compare_description(struct sy_conn *conn, const struct dl_wire_hello *hello)
{
    struct sy_server *server = conn->server;
    struct sy_store_layout stored;
    if (!has_description(conn, &stored)) {
        return;
    }
    const struct sy_describer who = {.learner = conn->learner,
                                     .is_owners = server->spec->sync.trust == DL_TRUST_OPEN
                                                      ? conn->learner == DL_OWNERS_LEARNER
                                                      : conn->credential.holder != DL_HOLDER_SITE,
                                     .table = {hello->tensors, hello->tensors_bytes}};
    const char *contradiction = sy_describers_join(&server->admission->describers, &who,
                                                   (struct dl_bytes_view){stored.tensors, stored.tensors_bytes});
    char file[DL_TENSOR_NAME_MAX]; /* Adopting frees the stored table. */
    snprintf(file, sizeof file, "%s", contradiction != NULL ? contradiction : "");
    bool is_new_stage = adopt_description(conn) && is_alone(conn);
    if (file[0] != 0 && !is_new_stage && sy_tape_note(conn, "disagrees", hello->step, file)) {
        dl_warn("learners disagree about the model: %s differs at learner=%u uid=%s. Exports get the one that most of "
                "the owner's learners have; run the same script and library versions everywhere",
                file, conn->learner, conn->uid);
    }
}

void sy_server_review_description(struct sy_conn *conn)
{
    (void)adopt_description(conn);
}

void sy_server_release_admission(struct sy_server *server)
{
    sy_describers_release(&server->admission->describers);
}
