/* Draws the live view of a run as lines of text. */
#include "cli/view/render.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "common/spec/unit.h"

#define FOOTER_ROOM 8 /* Lines for learners and events, which matter more. */

#define BOLD "\033[1m"
#define DIM "\033[2m"
#define GREEN "\033[32m"
#define YELLOW "\033[33m"
#define RED "\033[31m"
#define PLAIN "\033[0m"

/* --- formats --- */

static void format_scaled(double value, const char *billion, char *out, size_t out_bytes)
{
    const char *const units[] = {"", "k", "M", billion, "T", "P"};
    size_t unit = 0;
    if (!isfinite(value)) {
        snprintf(out, out_bytes, "-");
        return;
    }
    while (value >= 999.5 && unit + 1 < DL_COUNT_OF(units)) {
        value /= 1000;
        unit++;
    }
    int decimals = unit == 0 ? 0 : (value < 9.995 ? 2 : (value < 99.95 ? 1 : 0));
    snprintf(out, out_bytes, "%.*f%s", decimals, value, units[unit]);
}

void op_format_count(double value, char *out, size_t out_bytes)
{
    format_scaled(value, "B", out, out_bytes);
}

void op_format_size(double value, char *out, size_t out_bytes)
{
    format_scaled(value, "G", out, out_bytes);
}

void op_format_seconds(double seconds, char *out, size_t out_bytes)
{
    if (!isfinite(seconds) || seconds < 0 || seconds > 1e8) {
        snprintf(out, out_bytes, "-");
        return;
    }
    unsigned long whole = (unsigned long)(seconds + 0.5);
    if (whole >= 2 * 86400) {
        snprintf(out, out_bytes, "%lud %luh", whole / 86400, whole / 3600 % 24);
    } else if (whole >= 3600) {
        snprintf(out, out_bytes, "%lu:%02lu:%02lu", whole / 3600, whole / 60 % 60, whole % 60);
    } else {
        snprintf(out, out_bytes, "%lu:%02lu", whole / 60, whole % 60);
    }
}

void op_format_share(double share, char *out, size_t out_bytes)
{
    if (isfinite(share)) {
        snprintf(out, out_bytes, "%.0f %%", 100 * share);
    } else {
        snprintf(out, out_bytes, "-");
    }
}

static double if_measured(double value)
{
    return value > 0 ? value : NAN;
}

void op_format_site(const struct dl_site *site, struct op_site_cells *out)
{
    op_format_count(site->is_remote ? (double)site->invited : NAN, out->invited, sizeof out->invited);
    op_format_size(if_measured(8 * site->up_bytes_per_second), out->up, sizeof out->up);
    op_format_size(if_measured(8 * site->down_bytes_per_second), out->down, sizeof out->down);
    op_format_count(if_measured(1000 * site->rtt_seconds), out->rtt, sizeof out->rtt);
    op_format_size((double)site->bytes_in, out->sent, sizeof out->sent);
    op_format_size((double)site->bytes_out, out->received, sizeof out->received);
    op_format_share(dl_merged_share(site->tokens_merged, site->tokens_lost), out->merged, sizeof out->merged);
}

static const char *const blocks[] = {"\u2581", "\u2582", "\u2583", "\u2584", "\u2585", "\u2586", "\u2587", "\u2588"};
static const char ramp[] = "_.-~=+*#";

void op_format_spark(const struct op_view_point *points, uint32_t count, uint32_t cells, bool unicode, char *out,
                     size_t out_bytes)
{
    out[0] = 0;
    double low = INFINITY, high = -INFINITY;
    for (uint32_t i = 0; i < count; i++) {
        low = fmin(low, points[i].loss);
        high = fmax(high, points[i].loss);
    }
    uint32_t used_cells = DL_MIN(count, cells);
    size_t used = 0;
    for (uint32_t cell = 0; cell < used_cells; cell++) {
        uint64_t at = used_cells == 1 ? count - 1 : (uint64_t)cell * (count - 1) / (used_cells - 1);
        double share = high > low ? (points[at].loss - low) / (high - low) : 0;
        int level = (int)lround(share * 7);
        int length = unicode ? snprintf(out + used, out_bytes - used, "%s", blocks[level])
                             : snprintf(out + used, out_bytes - used, "%c", ramp[level]);
        if (length < 0 || used + (size_t)length >= out_bytes) {
            out[used] = 0;
            return;
        }
        used += (size_t)length;
    }
}

static void format_bar(double share, uint32_t cells, bool unicode, char *out, size_t out_bytes)
{
    size_t used = 0;
    uint32_t filled = (uint32_t)lround(fmin(1, fmax(0, share)) * cells);
    for (uint32_t i = 0; i < cells && used + 4 < out_bytes; i++) {
        const char *cell = i < filled ? (unicode ? "\u2588" : "#") : (unicode ? "\u2591" : ".");
        used += (size_t)snprintf(out + used, out_bytes - used, "%s", cell);
    }
    out[DL_MIN(used, out_bytes - 1)] = 0;
}

static double seconds_left(const struct op_view *view)
{
    if (view->is_over || !isfinite(view->progress)) {
        return NAN;
    }
    double left = (double)view->status.token_budget - (double)view->status.tokens;
    if (view->tokens_per_second > 0 && left >= 0) {
        return left / view->tokens_per_second;
    }
    bool advances = view->progress > 0.01 && view->status.connected > 0;
    return advances ? view->seconds * (1 - view->progress) / view->progress : NAN;
}

/* Scavenged learners come on top of those that the syncers expect. */
static uint32_t learners_expected(const struct dl_job_status *status)
{
    return DL_MAX(status->learners_wanted + status->remote, status->connected);
}

/* --- one line --- */

void op_render_line(const struct op_view *view, char *out, size_t out_bytes)
{
    const struct dl_job_status *status = &view->status;
    char elapsed[32], left[32], rate[32], validation[64] = "", loss[32] = "-";
    op_format_seconds(view->seconds, elapsed, sizeof elapsed);
    op_format_seconds(seconds_left(view), left, sizeof left);
    op_format_count(view->tokens_per_second, rate, sizeof rate);
    if (isfinite(status->loss)) {
        snprintf(loss, sizeof loss, "%.3f", status->loss);
    }
    if (view->point_count > 0) {
        snprintf(validation, sizeof validation, "  validation %.3f -> %.3f", view->points[0].loss,
                 view->points[view->point_count - 1].loss);
    }
    char progress[16], merged[16];
    op_format_share(view->progress, progress, sizeof progress);
    op_format_share(dl_merged_share(status->tokens_merged, status->tokens_lost), merged, sizeof merged);
    snprintf(out, out_bytes, "%7s  %-10s %5s  learners %u/%u  round %llu  %s %s/s  loss %s%s  left %s  merged %s",
             elapsed, view->phase, progress, status->connected, learners_expected(status),
             (unsigned long long)status->round, rate, dl_unit_name(status->unit), loss, validation, left, merged);
}

/* --- frame --- */

struct painter {
    const struct op_view *view;
    const struct op_render_options *options;
    struct op_frame *frame;
    uint32_t columns;  /* Columns of the current line so far. */
    uint32_t reserved; /* Columns that put_figure leaves free at its end. */
};

static void begin_line(struct painter *p)
{
    if (p->frame->line_count < OP_FRAME_LINES_MAX) {
        p->frame->lines[p->frame->line_count++] = p->frame->used;
    }
    p->columns = 0;
}

static void append(struct painter *p, const char *bytes, size_t size)
{
    /* Keeps room for a reset and the terminating zero of the line. */
    if (p->frame->used + size + 16 < OP_FRAME_BYTES_MAX) {
        memcpy(p->frame->text + p->frame->used, bytes, size);
        p->frame->used += size;
    }
}

static void end_line(struct painter *p)
{
    if (p->options->color) {
        memcpy(p->frame->text + p->frame->used, PLAIN, sizeof PLAIN - 1);
        p->frame->used += sizeof PLAIN - 1;
    }
    p->frame->text[p->frame->used++] = 0;
}

static void style(struct painter *p, const char *code)
{
    if (p->options->color) {
        append(p, code, strlen(code));
    }
}

/* Text is UTF-8 with characters of one column each; control characters never reach the terminal. */
static void put(struct painter *p, const char *fmt, ...) DL_PRINTF(2, 3);
static void put(struct painter *p, const char *fmt, ...)
{
    char text[1024];
    va_list args;
    va_start(args, fmt);
    vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    for (const char *at = text; *at != 0;) {
        size_t length = 1;
        while ((at[length] & 0xC0) == 0x80) {
            length++;
        }
        if (p->columns >= p->options->width) {
            return;
        }
        bool is_control = (unsigned char)*at < 0x20 || *at == 0x7f;
        append(p, is_control ? "?" : at, is_control ? 1 : length);
        p->columns++;
        at += length;
    }
}

static bool has_room(const struct painter *p, size_t columns)
{
    return p->columns + columns + p->reserved <= p->options->width;
}

/* A figure that does not fit is left out, since a part of it would be another number. */
static void put_figure(struct painter *p, const char *fmt, ...) DL_PRINTF(2, 3);
static void put_figure(struct painter *p, const char *fmt, ...)
{
    char text[64];
    va_list args;
    va_start(args, fmt);
    vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    if (has_room(p, strlen(text))) {
        put(p, "%s", text);
    }
}

static const char *phase_style(const struct op_view *view)
{
    if (view->outcome.has_failed) {
        return RED;
    }
    bool is_waiting = strncmp(view->phase, "Waiting", 7) == 0 || strcmp(view->phase, "Unreachable") == 0;
    return is_waiting ? YELLOW : GREEN;
}

static void paint_share(struct painter *p, double share, int width)
{
    char text[16];
    op_format_share(share, text, sizeof text);
    style(p, share < DL_MERGED_SHARE_LOW ? RED : PLAIN);
    put(p, " %*s", width, text);
    style(p, PLAIN);
}

/* A warning ends with its remedy, so it is wrapped instead of cut. */
static void paint_text(struct painter *p, const char *rest, const char *warning_style)
{
    for (uint32_t lines = warning_style != NULL ? DL_MAX(p->options->height / 6, 1u) : 1; lines > 0 && *rest != 0;
         lines--) {
        size_t length = strlen(rest);
        const char *space = lines > 1 && length > p->options->width ? memrchr(rest, ' ', p->options->width + 1) : NULL;
        length = space != NULL ? (size_t)(space - rest) : length;
        begin_line(p);
        style(p, warning_style != NULL ? warning_style : DIM);
        put(p, "%.*s", (int)length, rest);
        end_line(p);
        rest += length + (space != NULL ? 1 : 0);
    }
}

static void paint_message(struct painter *p)
{
    const struct op_view *view = p->view;
    const struct op_outcome *outcome = &view->outcome;
    char headline[OP_OUTCOME_LINE_MAX] = "";
    if (outcome->has_failed || outcome->is_degraded) {
        paint_text(p, op_outcome_headline(outcome, headline), outcome->has_failed ? RED : YELLOW);
    }
    if (strstr(headline, view->message) == NULL) {
        paint_text(p, view->message, view->status.degraded[0] != 0 ? YELLOW : NULL);
    }
}

static void paint_head(struct painter *p)
{
    const struct op_view *view = p->view;
    const struct dl_job_status *status = &view->status;
    begin_line(p);
    style(p, BOLD);
    put(p, "%s", view->job);
    style(p, PLAIN);
    put(p, "  ");
    style(p, phase_style(view));
    put(p, "%s", view->phase);
    style(p, PLAIN);
    put(p, "  learners %u/%u", status->connected, learners_expected(status));
    if (status->quorum_have < status->quorum_need) {
        put(p, "  quorum %u/%u", status->quorum_have, status->quorum_need);
    }
    put_figure(p, "  round %llu", (unsigned long long)status->round);
    char loss[48] = "", merged[16];
    if (isfinite(status->loss)) {
        snprintf(loss, sizeof loss, "  loss %.3f", status->loss);
    }
    p->reserved = (uint32_t)strlen(loss); /* On a narrow terminal the shares give way to the loss. */
    if (isfinite(status->goodput)) {
        put_figure(p, "  goodput %.0f %%", 100 * status->goodput);
    }
    double share = dl_merged_share(status->tokens_merged, status->tokens_lost);
    op_format_share(share, merged, sizeof merged);
    if (isfinite(share) && has_room(p, strlen("  merged ") + strlen(merged))) {
        put(p, "  merged");
        paint_share(p, share, 0);
    }
    if (status->waiting_others + status->waiting_merges >= 0.005) { /* Not for NaN either. */
        put_figure(p, "  waiting %.0f %%", 100 * (status->waiting_others + status->waiting_merges));
    }
    p->reserved = 0;
    put_figure(p, "%s", loss);
    end_line(p);
    paint_message(p);
}

static void paint_progress(struct painter *p)
{
    const struct op_view *view = p->view;
    char bar[512], tokens[32], budget[32], rate[32], elapsed[32], left[32];
    uint32_t cells = p->options->width > 100 ? 40 : DL_MAX(p->options->width / 4, 8u);
    op_format_count((double)view->status.tokens, tokens, sizeof tokens);
    op_format_count((double)view->status.token_budget, budget, sizeof budget);
    op_format_count(view->tokens_per_second, rate, sizeof rate);
    op_format_seconds(view->seconds, elapsed, sizeof elapsed);
    op_format_seconds(seconds_left(view), left, sizeof left);
    begin_line(p);
    if (isfinite(view->progress)) {
        format_bar(view->progress, cells, p->options->unicode, bar, sizeof bar);
        style(p, GREEN);
        put(p, "%s", bar);
        style(p, PLAIN);
        put(p, " %.0f %%  %s of %s %s", 100 * view->progress, tokens, budget, dl_unit_name(view->status.unit));
    } else {
        put(p, "%s %s", tokens, dl_unit_name(view->status.unit));
    }
    put(p, "  %s %s/s  %s", rate, dl_unit_name(view->status.unit), elapsed);
    if (!view->is_over) {
        put(p, ", %s left", left);
    }
    end_line(p);
}

static void paint_validation(struct painter *p)
{
    const struct op_view *view = p->view;
    if (view->point_count == 0) {
        return;
    }
    char spark[256];
    op_format_spark(view->points, view->point_count, 40, p->options->unicode, spark, sizeof spark);
    begin_line(p);
    put(p, "validation loss %.3f", view->points[0].loss);
    put(p, p->options->unicode ? " \u2192 " : " -> ");
    style(p, BOLD);
    put(p, "%.3f", view->points[view->point_count - 1].loss);
    style(p, PLAIN);
    put(p, "  %s", spark);
    end_line(p);
}

/* Says where the sequences are that were ever leased out. */
static void paint_data(struct painter *p)
{
    const struct dl_data_status *data = &p->view->status.data;
    if (!data->known || data->positions == 0) {
        return;
    }
    if (data->span > 0) {
        begin_line(p);
        put(p, "data %llu parts of the stream begun, %llu finished", (unsigned long long)(data->positions / data->span),
            (unsigned long long)(data->counted / data->span));
        end_line(p);
        return;
    }
    char counted[32], positions[32], leased[32], queued[32];
    op_format_count((double)data->counted, counted, sizeof counted);
    op_format_count((double)data->positions, positions, sizeof positions);
    op_format_count((double)data->leased, leased, sizeof leased);
    op_format_count((double)data->queued, queued, sizeof queued);
    begin_line(p);
    put(p, "data %s of %s sequences counted, %s leased, %s queued", counted, positions, leased, queued);
    end_line(p);
}

static void paint_tuning(struct painter *p)
{
    const struct dl_tuning_status *tuning = &p->view->status.tuning;
    if (tuning->interval > 0 && p->frame->line_count + 1 < p->options->height) {
        begin_line(p);
        put(p, "sync interval %u, overlap %u", tuning->interval, tuning->overlap);
        if (p->view->status.round > 0) { /* The first merge decides the codecs. */
            put(p, ", compression %s up, %s down", tuning->compression, tuning->broadcast_compression);
        }
        if (tuning->limit[0] != 0) {
            put(p, ", limited by %s", tuning->limit);
        }
        if (p->view->status.stage[0] != 0) {
            put(p, "; stage %s", p->view->status.stage);
        }
        end_line(p);
    }
}

static void paint_bucket(struct painter *p)
{
    char bytes[32];
    if (p->view->status.bucket_bytes_per_week > 0 && p->frame->line_count + 1 < p->options->height) {
        op_format_size((double)p->view->status.bucket_bytes_per_week, bytes, sizeof bytes);
        begin_line(p);
        put(p, "bucket: %s bytes of uploads per week", bytes);
        end_line(p);
    }
}

static void paint_named_checkpoints(struct painter *p)
{
    const struct dl_job_status *status = &p->view->status;
    char bytes[32];
    if (status->named_checkpoints > 0 && p->frame->line_count + 1 < p->options->height) {
        op_format_size((double)status->named_volume_bytes, bytes, sizeof bytes);
        begin_line(p);
        put(p, "requested checkpoints: %u, with %s bytes on the volumes", status->named_checkpoints, bytes);
        if (status->named_bucket_bytes > 0) {
            op_format_size((double)status->named_bucket_bytes, bytes, sizeof bytes);
            put(p, " and %s in the bucket", bytes);
        }
        end_line(p);
    }
}

static bool is_measured(const struct dl_network_status *network)
{
    return network->up_bytes_per_second > 0 || network->down_bytes_per_second > 0;
}

static bool has_links(const struct dl_job_status *status)
{
    bool has = false;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        has = has || is_measured(&status->learners[i].network);
    }
    return has;
}

static void paint_link(struct painter *p, const struct dl_network_status *network)
{
    char up[32], down[32];
    op_format_size(if_measured(8 * network->up_bytes_per_second), up, sizeof up);
    op_format_size(if_measured(8 * network->down_bytes_per_second), down, sizeof down);
    put(p, " %9s %6s %7.0f %6s", up, down, 1000 * network->rtt_seconds, network->codec);
}

/* Whether learners belong to different places: else it would be the same word in each line. */
static bool has_places(const struct dl_job_status *status)
{
    bool has = false;
    for (uint32_t i = 1; i < status->learner_count; i++) {
        const struct dl_learner_status *one = &status->learners[i - 1], *other = &status->learners[i];
        has = has || strcmp(one->pool, other->pool) != 0 || strcmp(one->site, other->site) != 0;
    }
    return has;
}

static void paint_learner(struct painter *p, const struct op_view_learner *learner)
{
    char rate[32], weight[32], loss[32] = "-";
    op_format_count(learner->tokens_per_second, rate, sizeof rate);
    if (isfinite(learner->loss)) {
        snprintf(loss, sizeof loss, "%.3f", learner->loss);
    }
    bool is_fine = strcmp(learner->state, "training") == 0 || strcmp(learner->state, "connected") == 0;
    begin_line(p);
    put(p, "%7u  ", learner->learner);
    style(p, is_fine ? GREEN : YELLOW);
    put(p, "%-10s", learner->state);
    style(p, PLAIN);
    put(p, " %7llu %9s %8s %7llu %7llu %9u", (unsigned long long)learner->step, rate, loss,
        (unsigned long long)learner->behind, (unsigned long long)learner->merged, learner->restarts);
    paint_share(p, dl_status_learner_share(&p->view->status, learner->learner), 7);
    op_format_share(dl_status_learner_weight(&p->view->status, learner->learner), weight, sizeof weight);
    put(p, " %6s", weight);
    const struct dl_learner_status *known = dl_status_learner(&p->view->status, learner->learner);
    if (known != NULL && has_links(&p->view->status)) {
        paint_link(p, &known->network);
    }
    if (known != NULL && has_places(&p->view->status)) {
        put(p, "  %s%s%s", known->pool, known->pool[0] != 0 && known->site[0] != 0 ? ", " : "", known->site);
    }
    end_line(p);
}

/* Learners by id as far as they fit, then how many are not shown. */
static void paint_learners(struct painter *p, uint32_t lines)
{
    const struct op_view *view = p->view;
    if (view->learner_count == 0 || lines < 2) {
        return;
    }
    begin_line(p);
    style(p, DIM);
    put(p, "%7s  %-10s %7s %7s/s %8s %7s %7s %9s %7s %6s", "learner", "state", "step", dl_unit_name(view->status.unit),
        "loss", "behind", "pushes", "restarts", "merged", "weight");
    put(p, "%s", has_links(&view->status) ? "  bit/s up   down  rtt ms  codec" : "");
    put(p, "%s", has_places(&view->status) ? "  pool, site" : "");
    end_line(p);
    uint32_t room = lines - 1;
    uint32_t shown = view->learner_count <= room ? view->learner_count : room - 1;
    for (uint32_t i = 0; i < shown; i++) {
        paint_learner(p, &view->learners[i]);
    }
    if (shown < view->learner_count && room > 0) {
        begin_line(p);
        style(p, DIM);
        put(p, "%7s  %u more", "...", view->learner_count - shown);
        end_line(p);
    }
}

static bool has_copies(const struct dl_sites *sites)
{
    bool has = false;
    for (uint32_t i = 0; i < sites->count; i++) {
        has |= sites->items[i].copies > 0;
    }
    return has;
}

static void paint_sites(struct painter *p)
{
    const struct dl_sites *sites = &p->view->status.sites;
    uint32_t shown = DL_MIN(sites->count, p->options->height / 4);
    if (shown == 0 || p->frame->line_count + shown + 2 > p->options->height) {
        return;
    }
    begin_line(p);
    style(p, DIM);
    put(p, "%-16s %8s %7s %9s %6s %7s %8s %6s %7s", "site", "learners", "invited", "bit/s up", "down", "rtt ms",
        "bytes up", "down", "merged");
    put(p, "%s", has_copies(sites) ? "  copies" : "");
    if (shown < sites->count) {
        put(p, "  (%u of %u)", shown, sites->count);
    }
    end_line(p);
    for (uint32_t i = 0; i < shown; i++) {
        const struct dl_site *site = &sites->items[i];
        struct op_site_cells cells;
        op_format_site(site, &cells);
        begin_line(p);
        put(p, "%-16s %8u %7s %9s %6s %7s %8s %6s", site->name, site->connected, cells.invited, cells.up, cells.down,
            cells.rtt, cells.sent, cells.received);
        paint_share(p, dl_merged_share(site->tokens_merged, site->tokens_lost), 7);
        if (site->copies > 0) {
            put(p, " %7.1f", site->copies);
        }
        end_line(p);
    }
}

static void paint_site_traffic(struct painter *p)
{
    double bytes = dl_sites_billed(&p->view->status.sites, true);
    if (bytes > 0 && p->frame->line_count + 1 < p->options->height) {
        begin_line(p);
        put(p, "traffic between sites: %.*f GB an hour", bytes < 1e10 ? 3 : 0, bytes / 1e9);
        end_line(p);
    }
}

static void paint_events(struct painter *p, uint32_t lines)
{
    const struct op_view *view = p->view;
    uint32_t shown = DL_MIN(view->event_count, lines);
    for (uint32_t i = view->event_count - shown; i < view->event_count; i++) {
        const struct op_event *event = &view->events[i];
        char at[32];
        op_format_seconds(event->seconds, at, sizeof at);
        begin_line(p);
        style(p, DIM);
        put(p, "%7s  ", at);
        style(p, PLAIN);
        put(p, "%s%s%s", event->who, event->who[0] != 0 ? " " : "", event->text);
        end_line(p);
    }
}

void op_render_frame(const struct op_view *view, const struct op_render_options *options, struct op_frame *frame)
{
    frame->used = 0;
    frame->line_count = 0;
    struct painter painter = {.view = view, .options = options, .frame = frame};
    paint_head(&painter);
    paint_progress(&painter);
    paint_validation(&painter);
    paint_data(&painter);
    paint_tuning(&painter);
    paint_bucket(&painter);
    paint_named_checkpoints(&painter);
    paint_sites(&painter);
    paint_site_traffic(&painter);
    /* The last line stays free, so that the terminal never scrolls. */
    bool has_footer = view->footer[0] != 0 && strlen(view->footer) <= options->width &&
                      options->height > frame->line_count + FOOTER_ROOM;
    uint32_t height = options->height - (has_footer ? 1 : 0);
    uint32_t left = height > frame->line_count + 1 ? height - frame->line_count - 1 : 0;
    uint32_t events = DL_MIN(view->event_count, DL_MAX(left / 3, DL_MIN(left, 3u)));
    paint_learners(&painter, left - events);
    left = height > frame->line_count + 1 ? height - frame->line_count - 1 : 0;
    paint_events(&painter, DL_MIN(left, (uint32_t)OP_VIEW_EVENTS_MAX));
    if (has_footer) {
        paint_text(&painter, view->footer, NULL);
    }
}
