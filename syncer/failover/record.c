/* Encodes and decodes failover records (see record.h).
 *
 * A record is its signature, a format name and its fields, separated by spaces. Numbers are hexadecimal, and texts are
 * percent-encoded. One function lists the fields for both directions. A later version may append fields: a decoder
 * ignores those that it does not know. */
#include "syncer/failover/record.h"

#include <inttypes.h>
#include <openssl/crypto.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/mem.h"

#define FORMAT "diloco-failover-1"

struct codec {
    struct dl_buf *out; /* NULL: decoding from `at`. */
    const char *at;
    bool has_failed;
};

static void number(struct codec *codec, uint64_t *value)
{
    if (codec->out != NULL) {
        dl_buf_printf(codec->out, " %" PRIx64, *value);
        return;
    }
    char *end = NULL;
    *value = strtoull(codec->at, &end, 16);
    codec->has_failed = codec->has_failed || end == codec->at;
    codec->at = end;
}

/* For integers of other widths, enums and flags. */
#define NUMBER(codec, field)                                                                                           \
    do {                                                                                                               \
        uint64_t wide = (uint64_t)(field);                                                                             \
        number(codec, &wide);                                                                                          \
        (field) = (__typeof__(field))wide;                                                                             \
    } while (0)

static void small(struct codec *codec, uint32_t *value)
{
    NUMBER(codec, *value);
}

static void flag(struct codec *codec, bool *value)
{
    NUMBER(codec, *value);
}

static void real(struct codec *codec, double *value)
{
    uint64_t bits = 0;
    memcpy(&bits, value, sizeof bits);
    number(codec, &bits);
    memcpy(value, &bits, sizeof bits);
}

static void numbers(struct codec *codec, uint64_t *const *values, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        number(codec, values[i]);
    }
}

#define NUMBERS(codec, ...)                                                                                            \
    numbers(codec, (uint64_t *const[]){__VA_ARGS__}, sizeof((uint64_t *[]){__VA_ARGS__}) / sizeof(uint64_t *))

static void encode_text(struct dl_buf *out, const char *value)
{
    dl_buf_puts(out, " =");
    for (const unsigned char *at = (const unsigned char *)value; *at != 0; at++) {
        if (*at > ' ' && *at <= '~' && *at != '%') {
            dl_buf_append(out, at, 1);
        } else {
            dl_buf_printf(out, "%%%02x", *at);
        }
    }
}

static void text(struct codec *codec, char *value, size_t size)
{
    if (codec->out != NULL) {
        encode_text(codec->out, value);
        return;
    }
    size_t used = 0;
    codec->has_failed = codec->has_failed || strncmp(codec->at, " =", 2) != 0;
    codec->at += codec->has_failed ? 0 : 2;
    while (!codec->has_failed && *codec->at != ' ' && *codec->at != 0) {
        bool is_escape = codec->at[0] == '%' && codec->at[1] != 0 && codec->at[2] != 0;
        value[used++] = is_escape ? (char)strtoul((char[]){codec->at[1], codec->at[2], 0}, NULL, 16) : codec->at[0];
        codec->at += is_escape ? 3 : 1;
        codec->has_failed = used == size;
    }
    value[codec->has_failed ? 0 : used] = 0;
}

/* A text of any length. NULL is encoded as an empty one. */
static void long_text(struct codec *codec, char **value)
{
    if (codec->out != NULL) {
        encode_text(codec->out, *value != NULL ? *value : "");
        return;
    }
    size_t size = *codec->at != 0 ? strcspn(codec->at + 1, " ") + 1 : 1;
    *value = malloc(size);
    codec->has_failed = codec->has_failed || *value == NULL;
    if (*value != NULL) {
        text(codec, *value, size);
    }
}

/* The length of an array. Returns `items`, or a new array when decoding. */
static void *array(struct codec *codec, void *items, uint32_t *count, size_t item_bytes)
{
    small(codec, count);
    if (codec->out != NULL) {
        return items;
    }
    items = !codec->has_failed && *count <= strlen(codec->at) ? calloc(*count + 1, item_bytes) : NULL;
    codec->has_failed = items == NULL;
    *count = items != NULL ? *count : 0;
    return items;
}

/* An array of counters, which later versions may extend. */
static void counters(struct codec *codec, uint64_t *values, uint32_t known)
{
    uint32_t count = known;
    uint64_t unknown = 0;
    small(codec, &count);
    for (uint32_t i = 0; i < count && !codec->has_failed; i++) {
        number(codec, i < known ? &values[i] : &unknown);
    }
}

static void visit_rule(struct codec *codec, struct dl_sync_spec *sync)
{
    NUMBER(codec, sync->rule);
    NUMBER(codec, sync->outer.type);
    NUMBER(codec, sync->merge.method);
    NUMBER(codec, sync->layout);
    small(codec, &sync->fragments);
    flag(codec, &sync->tuned.outer);
    flag(codec, &sync->tuned.fragments);
    flag(codec, &sync->tuned.layout);
}

static void visit_evaluation(struct codec *codec, struct sy_store_evaluation *evaluation)
{
    flag(codec, &evaluation->known);
    real(codec, &evaluation->loss);
    NUMBERS(codec, &evaluation->tokens, &evaluation->round, &evaluation->hash);
}

static void visit_totals(struct codec *codec, struct sy_store_totals *totals)
{
    NUMBERS(codec, &totals->next_round, &totals->rounds_merged, &totals->tokens, &totals->tokens_merged,
            &totals->tokens_merged_sum, &totals->next_admission, &totals->step, &totals->joins, &totals->refusals,
            &totals->warmup_steps, &totals->warmup_over, &totals->learners_wanted, &totals->learners_written,
            &totals->busy_ns, &totals->possible_ns);
    NUMBER(codec, totals->wall_ns);
    counters(codec, totals->leaves, DL_COUNT_OF(totals->leaves));
    counters(codec, totals->verdicts, DL_COUNT_OF(totals->verdicts));
    visit_evaluation(codec, &totals->first_evaluation);
    visit_evaluation(codec, &totals->last_evaluation);
}

static void visit_outer_step(struct codec *codec, struct sy_store_totals *totals)
{
    struct sy_divergence *state = &totals->divergence;
    double *const reals[] = {&state->syncs,      &state->loss,      &state->first_loss,
                             &state->reference,  &state->good_norm, &state->good_tokens,
                             &state->high_syncs, &state->growth,    &state->restraint};
    number(codec, &totals->stage);
    for (size_t i = 0; i < DL_COUNT_OF(reals); i++) {
        real(codec, reals[i]);
    }
}

static void visit_collapse(struct codec *codec, struct sy_divergence *state)
{
    double *const reals[] = {&state->best,          &state->usual,    &state->risen_syncs,
                             &state->proven_tokens, &state->revision, &state->rebase_syncs};
    for (size_t i = 0; i < DL_COUNT_OF(reals); i++) {
        real(codec, reals[i]);
    }
}

static void visit_checkpoints(struct codec *codec, struct sy_store_totals *totals)
{
    uint64_t words[SY_EVIDENCE_WORDS];
    memcpy(words, &totals->evidence, sizeof words);
    number(codec, &totals->last_checkpoint);
    counters(codec, words, SY_EVIDENCE_WORDS);
    memcpy(&totals->evidence, words, sizeof words);
}

static void visit_member(struct codec *codec, struct sy_store_member *member)
{
    text(codec, member->uid, sizeof member->uid);
    small(codec, &member->learner);
    NUMBERS(codec, &member->nonce, &member->born, &member->admission, &member->step, &member->tokens,
            &member->pushes_merged);
}

static void visit_ledger(struct codec *codec, struct sy_ledger_state *ledger)
{
    NUMBERS(codec, &ledger->next_lease, &ledger->positions);
    ledger->leases = array(codec, ledger->leases, &ledger->lease_count, sizeof *ledger->leases);
    for (uint32_t i = 0; i < ledger->lease_count; i++) {
        struct sy_lease *lease = &ledger->leases[i];
        text(codec, lease->uid, sizeof lease->uid);
        small(codec, &lease->learner);
        NUMBER(codec, lease->state);
        NUMBERS(codec, &lease->nonce, &lease->admission, &lease->lease, &lease->first, &lease->count, &lease->counted);
    }
    ledger->ranges = array(codec, ledger->ranges, &ledger->range_count, sizeof *ledger->ranges);
    for (uint32_t i = 0; i < ledger->range_count; i++) {
        NUMBERS(codec, &ledger->ranges[i].first, &ledger->ranges[i].count);
    }
}

static void visit(struct codec *codec, struct sy_failover_record *record)
{
    small(codec, &record->shard);
    small(codec, &record->term);
    NUMBERS(codec, &record->epoch, &record->serial, &record->version, &record->run);
    small(codec, &record->connected);
    visit_rule(codec, &record->sync);
    visit_totals(codec, &record->totals);
    record->members = array(codec, record->members, &record->member_count, sizeof *record->members);
    for (uint32_t i = 0; i < record->member_count; i++) {
        visit_member(codec, &record->members[i]);
    }
    text(codec, record->data, sizeof record->data);
    visit_ledger(codec, &record->ledger);
    long_text(codec, &record->origin);
    long_text(codec, &record->generations);
    long_text(codec, &record->invitations);
    if (codec->out != NULL || *codec->at != 0) { /* The first version's records end here. */
        visit_outer_step(codec, &record->totals);
    }
    if (codec->out != NULL || *codec->at != 0) {
        visit_collapse(codec, &record->totals.divergence);
        real(codec, &record->totals.job_steps);
        real(codec, &record->sync.outer.learning_rate);
        flag(codec, &record->sync.tuned.outer_rate);
    }
    if (codec->out != NULL || *codec->at != 0) {
        real(codec, &record->totals.divergence.plain_syncs);
    }
    if (codec->out != NULL || *codec->at != 0) {
        visit_checkpoints(codec, &record->totals);
    }
    if (codec->out != NULL || *codec->at != 0) {
        NUMBERS(codec, &record->totals.tokens_surplus, &record->totals.tokens_trained);
    }
}

void sy_failover_record_release(struct sy_failover_record *record)
{
    free(record->members);
    free(record->ledger.leases);
    free(record->ledger.ranges);
    free(record->origin);
    free(record->generations);
    free(record->invitations);
    *record = (struct sy_failover_record){0};
}

enum dl_rc sy_failover_record_encode(const struct sy_failover_record *record, const char *secret, struct dl_buf *out,
                                     struct dl_err *err)
{
    char mac[DL_MAC_BYTES];
    struct sy_failover_record copy = *record;
    dl_buf_release(out);
    dl_buf_init(out, DL_WIRE_RECORD_MAX);
    dl_buf_printf(out, "%*s" FORMAT, DL_MAC_BYTES, "");
    visit(&(struct codec){.out = out, .at = ""}, &copy);
    if (out->failed) {
        dl_buf_release(out);
        return dl_err_set(err, DL_EFULL, "the failover record of %u learners does not fit into %u bytes",
                          record->member_count, DL_WIRE_RECORD_MAX);
    }
    dl_mac(secret, out->data + DL_MAC_BYTES, mac);
    memcpy(out->data, mac, DL_MAC_BYTES - 1);
    return DL_OK;
}

enum dl_rc sy_failover_record_decode(const char *text, const char *secret, struct sy_failover_record *out,
                                     struct dl_err *err)
{
    char mac[DL_MAC_BYTES];
    if (strlen(text) < DL_MAC_BYTES || strncmp(text + DL_MAC_BYTES - 1, " " FORMAT " ", sizeof FORMAT + 1) != 0) {
        return dl_err_set(err, DL_ECORRUPT, "the failover record has an unknown format");
    }
    dl_mac(secret, text + DL_MAC_BYTES, mac);
    if (CRYPTO_memcmp(mac, text, DL_MAC_BYTES - 1) != 0) {
        return dl_err_set(err, DL_ECORRUPT, "the failover record was not signed by a syncer of this job");
    }
    struct sy_failover_record record = {0};
    struct codec codec = {.at = text + DL_MAC_BYTES + strlen(FORMAT)};
    visit(&codec, &record);
    if (codec.has_failed) {
        sy_failover_record_release(&record);
        return dl_err_set(err, DL_ECORRUPT, "the failover record is incomplete, or there is no memory for it");
    }
    *out = record;
    return DL_OK;
}

bool sy_failover_record_is_newer(const struct sy_failover_record *record, const struct sy_failover_record *than)
{
    if (record->term != than->term) {
        return record->term > than->term;
    }
    return record->epoch != than->epoch ? record->epoch > than->epoch : record->serial > than->serial;
}
