/* Tests the parts of `diloco run` that can be looked at alone: pace, view, reports, files, processes,
 * estimates. */
#include <errno.h>
#include <math.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/process/process.h"
#include "cli/run_folder/checkpoints.h"
#include "cli/run_folder/control.h"
#include "cli/run_folder/estimate.h"
#include "cli/run_folder/last_words.h"
#include "cli/run_folder/rundir.h"
#include "cli/view/pace.h"
#include "cli/view/render.h"
#include "cli/view/stages.h"
#include "cli/view/view.h"
#include "common/os/file.h"
#include "tests/unit/unit.h"

#define S INT64_C(1000000000)

/* --- pace --- */

static void pace_sample(struct op_pace *pace, int64_t now, const uint64_t *steps, const char *const *uids,
                        uint32_t count)
{
    struct dl_learner_status learners[8] = {{0}};
    struct dl_job_status status = {.learners = learners, .learner_count = count};
    for (uint32_t i = 0; i < count; i++) {
        learners[i].learner = i;
        learners[i].step = steps[i];
        learners[i].link = uids[i] != NULL ? DL_LINK_CONNECTED : DL_LINK_LOST;
        snprintf(learners[i].uid, sizeof learners[i].uid, "%s", uids[i] != NULL ? uids[i] : "x");
    }
    op_pace_sample(pace, &status, now);
}

/* Three learners at 4, 2 and 4 steps a second, sampled at 10 Hz; at 10 s the last dies, and the second slows to half.
 */
static void test_pace_before_and_after(void)
{
    struct op_pace *pace = calloc(1, sizeof *pace);
    CU_ASSERT_PTR_NOT_NULL_FATAL(pace);
    for (int i = 1; i <= 200; i++) {
        int64_t now = i * S / 10;
        double t = i / 10.0;
        uint64_t steps[] = {(uint64_t)(1 + t * 4), (uint64_t)(1 + (t <= 10 ? t * 2 : 20 + (t - 10))),
                            (uint64_t)(1 + t * 4)};
        const char *uids[] = {"a", "b", t <= 10 ? "c" : NULL};
        if (t > 12) { /* Its replacement. */
            uids[2] = "c2";
            steps[2] = (uint64_t)((t - 12) * 4);
        }
        pace_sample(pace, now, steps, uids, 3);
    }
    double rate = 0;
    CU_ASSERT(op_pace_rate(pace, 0, 2 * S, 10 * S, &rate));
    CU_ASSERT_DOUBLE_EQUAL(rate, 4, 0.1);
    CU_ASSERT_FALSE(op_pace_rate(pace, 2, 5 * S, 15 * S, &rate)); /* Not the same process all the time. */
    CU_ASSERT_FALSE(op_pace_rate(pace, 5, 2 * S, 10 * S, &rate)); /* Never there. */
    struct op_pace_change change;
    op_pace_compare(pace, 2, 2 * S, 10 * S, 18 * S, &change);
    CU_ASSERT_EQUAL(change.learners, 2);
    CU_ASSERT_DOUBLE_EQUAL(change.before, 6, 0.15);
    CU_ASSERT_DOUBLE_EQUAL(change.after, 5, 0.15);
    CU_ASSERT_DOUBLE_EQUAL(change.ratio, 5.0 / 6, 0.03);
    CU_ASSERT_DOUBLE_EQUAL(change.worst, 0.5, 0.03);
    /* The replacement's first step came at 12.3 s: steady from the sample after it. */
    int64_t steady = op_pace_steady_since(pace, 20 * S);
    CU_ASSERT(steady > 12 * S && steady < 13 * S);
    op_pace_compare(pace, 0, 30 * S, 31 * S, 32 * S, &change);
    CU_ASSERT_EQUAL(change.learners, 0);
    free(pace);
}

static void test_pace_forgets_the_oldest(void)
{
    struct op_pace *pace = calloc(1, sizeof *pace);
    CU_ASSERT_PTR_NOT_NULL_FATAL(pace);
    for (int i = 1; i <= 3 * OP_PACE_SAMPLES; i++) {
        uint64_t steps[] = {(uint64_t)i};
        const char *uids[] = {"a"};
        pace_sample(pace, i * S, steps, uids, 1);
    }
    double rate = 0;
    CU_ASSERT_FALSE(op_pace_rate(pace, 0, S, OP_PACE_SAMPLES * S, &rate));
    CU_ASSERT(op_pace_rate(pace, 0, 2 * OP_PACE_SAMPLES * S, 3 * OP_PACE_SAMPLES * S, &rate));
    CU_ASSERT_DOUBLE_EQUAL(rate, 1, 1e-9);
    free(pace);
}

/* --- formats, view, frames --- */

static void test_formats(void)
{
    static const struct {
        double value;
        const char *text;
    } counts[] = {{0, "0"},         {7, "7"},         {999, "999"},   {999.6, "1.00k"}, {1234, "1.23k"},
                  {12345, "12.3k"}, {123456, "123k"}, {5e6, "5.00M"}, {2.5e9, "2.50B"}, {NAN, "-"}};
    char text[64];
    for (size_t i = 0; i < sizeof counts / sizeof counts[0]; i++) {
        op_format_count(counts[i].value, text, sizeof text);
        CU_ASSERT_STRING_EQUAL(text, counts[i].text);
    }
    op_format_seconds(59.7, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "1:00");
    op_format_seconds(3723, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "1:02:03");
    op_format_seconds(12 * 86400 + 14 * 3600 + 59, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "12d 14h");
    op_format_seconds(INFINITY, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "-");
    struct op_view_point points[] = {{.loss = 4}, {.loss = 3}, {.loss = 2}, {.loss = 1}};
    op_format_spark(points, 4, 4, false, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "#+-_");
    op_format_spark(points, 4, 2, false, text, sizeof text);
    CU_ASSERT_STRING_EQUAL(text, "#_");
    op_format_spark(points, 4, 4, true, text, 8); /* No room for all: never half a character. */
    CU_ASSERT_EQUAL(strlen(text) % 3, 0);
}

static char *json_of(const struct op_view *view)
{
    char *text = op_view_to_json(view);
    CU_ASSERT_PTR_NOT_NULL_FATAL(text);
    if (text == NULL) {
        abort(); /* Static analysis does not know that the assertion ends the test. */
    }
    return text;
}

static struct op_view *full_view(uint32_t learners)
{
    struct op_view *view = NULL;
    CU_ASSERT_EQUAL_FATAL(op_view_new(&view, NULL), DL_OK);
    snprintf(view->job, sizeof view->job, "a-job");
    snprintf(view->phase, sizeof view->phase, "Training");
    snprintf(view->message, sizeof view->message, "evil \033[2Jtext\n");
    view->progress = 0.5;
    view->seconds = 61;
    view->tokens_per_second = 1000;
    view->status.tokens = 500;
    view->status.token_budget = 1000;
    for (uint32_t i = 0; i < learners; i++) {
        view->learners[i] =
            (struct op_view_learner){.learner = i, .step = 10 * i, .loss = 2.5, .pid = 77, .incarnation = 1};
        snprintf(view->learners[i].state, sizeof view->learners[i].state, "training");
    }
    view->learner_count = learners;
    for (uint32_t i = 0; i < OP_VIEW_EVENTS_MAX; i++) {
        view->events[i].seconds = i;
        snprintf(view->events[i].text, sizeof view->events[i].text,
                 "event number %u that is longer than a narrow terminal", i);
    }
    view->event_count = OP_VIEW_EVENTS_MAX;
    for (uint32_t i = 0; i < 20; i++) {
        struct dl_validation validation = {.known = true, .loss = 5 - 0.1 * i, .tokens = 10 * i, .round = i};
        CU_ASSERT(op_view_add_point(view, &validation, i));
        CU_ASSERT_FALSE(op_view_add_point(view, &validation, i)); /* The same again. */
    }
    return view;
}

static struct op_frame *new_frame(void)
{
    struct op_frame *frame = malloc(sizeof *frame);
    CU_ASSERT_PTR_NOT_NULL_FATAL(frame);
    if (frame == NULL) {
        abort(); /* See json_of. */
    }
    return frame;
}

/* Columns that a line takes on the screen; escape sequences take none. */
static uint32_t columns(const char *line)
{
    uint32_t count = 0;
    for (const char *at = line; *at != 0; at++) {
        if (*at == '\033') {
            at += strcspn(at, "m");
            continue;
        }
        CU_ASSERT_FATAL((unsigned char)*at >= 0x20);
        count += (*at & 0xC0) != 0x80 ? 1 : 0;
    }
    return count;
}

static void test_frames_fit_every_terminal(void)
{
    struct op_frame *frame = new_frame();
    for (uint32_t learners = 0; learners <= 40; learners += 20) {
        struct op_view *view = full_view(learners);
        for (uint32_t width = 1; width <= 200; width += 7) {
            for (uint32_t height = 1; height <= 60; height += 3) {
                struct op_render_options options = {
                    .width = width, .height = height, .color = width % 2 == 0, .unicode = height % 2 == 0};
                op_render_frame(view, &options, frame);
                /* Four head lines are always drawn; beyond them nothing that would scroll. */
                CU_ASSERT_FATAL(frame->line_count <= (height > 5 ? height - 1 : 4));
                for (uint32_t i = 0; i < frame->line_count; i++) {
                    CU_ASSERT_FATAL(columns(frame->text + frame->lines[i]) <= width);
                }
            }
        }
        op_view_free(view);
    }
    free(frame);
}

static bool frame_has(const struct op_frame *frame, const char *text)
{
    for (uint32_t i = 0; i < frame->line_count; i++) {
        if (strstr(frame->text + frame->lines[i], text) != NULL) {
            return true;
        }
    }
    return false;
}

static void test_frame_shows_what_matters(void)
{
    struct op_frame *frame = new_frame();
    struct op_view *view = full_view(40);
    struct op_render_options options = {.width = 120, .height = 24};
    op_render_frame(view, &options, frame);
    CU_ASSERT(frame_has(frame, "50 %"));
    CU_ASSERT(frame_has(frame, "0:01 left")); /* 500 tokens left at 1000 a second: half a second, rounded. */
    CU_ASSERT(frame_has(frame, "validation loss 5.000 -> 3.100"));
    CU_ASSERT(frame_has(frame, " more"));
    CU_ASSERT(frame_has(frame, "event number 11"));
    CU_ASSERT(frame_has(frame, "evil ?[2Jtext?"));
    char line[512];
    op_render_line(view, line, sizeof line);
    CU_ASSERT_PTR_NOT_NULL(strstr(line, "validation 5.000 -> 3.100"));
    op_view_free(view);
    free(frame);
}

static void test_frame_shows_the_merged_share_of_all_shards(void)
{
    struct dl_job_status shards[2], all;
    for (int i = 0; i < 2; i++) {
        char text[640];
        snprintf(text, sizeof text,
                 "{\"phase\":\"Training\",\"tokensMerged\":%d,\"tokensLost\":%d,\"fragments\":[{}],"
                 "\"degraded\":\"%s\",\"warning\":\"%090d then remedy %d\",\"tuning\":{\"interval\":%d},"
                 "\"learners\":[{\"weightShare\":0.%d,\"tokensMerged\":%d,\"tokensLost\":%d,\"link\":{"
                 "\"upBytesPerSecond\":%d}}]}",
                 100 - 40 * i, 40 * i, i == 1 ? "LowMergedShare" : "", 0, i, 24 + 24 * i, 3 + 2 * i, 50 - 40 * i,
                 40 * i, 2000 - 1000 * i);
        dl_status_init(&shards[i]);
        CU_ASSERT_EQUAL_FATAL(dl_status_parse(text, strlen(text), &shards[i], NULL), DL_OK);
    }
    dl_status_init(&all);
    CU_ASSERT_EQUAL_FATAL(dl_status_combine((const struct dl_job_status *[]){&shards[0], &shards[1]}, 2, &all, NULL),
                          DL_OK);
    struct op_frame *frame = new_frame();
    struct op_view *view = full_view(0);
    CU_ASSERT_EQUAL_FATAL(op_view_from_status(view, &all, NULL), DL_OK);
    op_render_frame(view, &(struct op_render_options){.width = 100, .height = 24}, frame);
    CU_ASSERT(frame_has(frame, "merged 80 %"));
    CU_ASSERT(frame_has(frame, "60 %   40 %     8.00k"));
    CU_ASSERT(frame_has(frame, "remedy 1"));
    CU_ASSERT(frame_has(frame, "sync interval 48"));
    dl_status_release(&shards[0]);
    dl_status_release(&shards[1]);
    dl_status_release(&all);
    op_view_free(view);
    free(frame);
}

static void test_view_round_trips_as_json(void)
{
    struct op_view *view = full_view(3), *again = NULL;
    CU_ASSERT_EQUAL_FATAL(op_view_new(&again, NULL), DL_OK);
    char *text = json_of(view);
    CU_ASSERT_EQUAL_FATAL(op_view_from_json(again, text, strlen(text), NULL), DL_OK);
    char *second = json_of(again);
    CU_ASSERT_STRING_EQUAL(text, second);
    CU_ASSERT_EQUAL(again->learner_count, 3);
    CU_ASSERT_EQUAL(again->point_count, 20);
    free(text);
    free(second);
    static const char shard[] =
        "{\"job\":\"j\",\"phase\":\"Training\",\"tokens\":5,\"tokenBudget\":10,\"connected\":1,\"learners\":["
        "{\"learner\":0,\"uid\":\"new\",\"admission\":2,\"state\":\"connected\",\"step\":1,\"tokensPerSecond\":9},"
        "{\"learner\":0,\"uid\":\"old\",\"admission\":1,\"state\":\"lost\"}]}";
    CU_ASSERT_EQUAL_FATAL(op_view_from_json(again, shard, sizeof shard - 1, NULL), DL_OK);
    CU_ASSERT_EQUAL(again->learner_count, 1);
    CU_ASSERT_EQUAL(again->learners[0].restarts, 1);
    CU_ASSERT_STRING_EQUAL(again->learners[0].state, "connected");
    CU_ASSERT_EQUAL(again->progress, 0.5);
    op_view_set_starting(again, 4, "pulling");
    op_view_set_starting(again, 2, "installing");
    op_view_set_starting(again, 0, "loading");
    CU_ASSERT(again->learner_count == 3 && again->learners[1].learner == 2 && again->learners[0].step == 0);
    CU_ASSERT_STRING_EQUAL(again->learners[2].state, "pulling");
    CU_ASSERT_STRING_EQUAL(op_view_joining_state(&(struct dl_learner_status){.download = 0.5}), "joining");
    CU_ASSERT_STRING_EQUAL(op_view_joining_state(&(struct dl_learner_status){.download = 1}), "first step");
    op_view_free(view);
    op_view_free(again);
}

static void test_view_keeps_first_and_last_of_many_points(void)
{
    struct op_view *view = NULL;
    CU_ASSERT_EQUAL_FATAL(op_view_new(&view, NULL), DL_OK);
    for (uint32_t i = 0; i < 10 * OP_VIEW_POINTS_MAX; i++) {
        struct dl_validation validation = {.known = true, .loss = i, .tokens = i, .round = i};
        CU_ASSERT_FATAL(op_view_add_point(view, &validation, i));
        CU_ASSERT_FATAL(view->point_count <= OP_VIEW_POINTS_MAX);
        CU_ASSERT_EQUAL(view->points[0].tokens, 0);
        CU_ASSERT_EQUAL(view->points[view->point_count - 1].tokens, i);
        CU_ASSERT(view->point_count < 2 || view->points[view->point_count - 2].tokens < i);
    }
    op_view_free(view);
}

/* --- files and processes --- */

static char base[64];

static void enter_folder(void)
{
    snprintf(base, sizeof base, "/tmp/diloco-unit-XXXXXX");
    CU_ASSERT_PTR_NOT_NULL_FATAL(mkdtemp(base));
    CU_ASSERT_EQUAL_FATAL(chdir(base), 0);
}

static void leave_folder(void)
{
    CU_ASSERT_EQUAL_FATAL(chdir("/"), 0);
    char command[128];
    snprintf(command, sizeof command, "rm -rf %s", base);
    CU_ASSERT_EQUAL(system(command), 0);
}

static void test_run_folders_are_numbered_and_never_overwritten(void)
{
    enter_folder();
    struct op_rundir dir;
    struct dl_err err = {.text = ""};
    char wanted[128];
    CU_ASSERT_EQUAL(op_rundir_open(NULL, &dir, &err), DL_ENOTFOUND);
    for (int i = 1; i <= 3; i++) {
        CU_ASSERT_EQUAL_FATAL(op_rundir_create(NULL, "a-job", 2, &dir, &err), DL_OK);
        snprintf(wanted, sizeof wanted, "%s/runs/a-job-%d", base, i);
        CU_ASSERT_STRING_EQUAL(dir.path, wanted);
    }
    CU_ASSERT_EQUAL(access("runs/a-job-3/state/shard-1", W_OK), 0);
    /* A gap is not filled: numbers only grow. */
    CU_ASSERT_EQUAL(system("rm -r runs/a-job-2 && mkdir runs/a-job-9 runs/a-job-9x runs/b-job-50"), 0);
    CU_ASSERT_EQUAL_FATAL(op_rundir_create(NULL, "a-job", 1, &dir, &err), DL_OK);
    CU_ASSERT_PTR_NOT_NULL(strstr(dir.path, "/runs/a-job-10"));
    CU_ASSERT_EQUAL(op_rundir_create("runs/a-job-1", "a-job", 1, &dir, &err), DL_EEXISTS);
    CU_ASSERT_EQUAL(op_rundir_create("missing/folder/", "a-job", 1, &dir, &err), DL_OK);
    CU_ASSERT_EQUAL(op_rundir_create("/proc/version/folder", "a-job", 1, &dir, &err), DL_ENOTFOUND); /* A file. */
    CU_ASSERT_EQUAL(mkdir("empty", 0777), 0);
    CU_ASSERT_EQUAL(op_rundir_create("empty", "a-job", 1, &dir, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(op_rundir_write(&dir, "job.json", "{}", 0666, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(op_rundir_make_token(&dir, &err), DL_OK);
    struct stat info;
    CU_ASSERT_EQUAL(stat("empty/token", &info), 0);
    CU_ASSERT_EQUAL(info.st_mode & 0777, 0600);
    CU_ASSERT_EQUAL(info.st_size, 65);
    leave_folder();
}

static void test_logs_stay_bounded_and_complaints_are_found(void)
{
    enter_folder();
    char line[128];
    CU_ASSERT_EQUAL(
        system("yes 'aaaaaaaaa' | head -c 100000 > log; echo '12:00 error x lost it' >> log; echo bye >> log"), 0);
    op_log_last_complaint("log", line, sizeof line);
    CU_ASSERT_STRING_EQUAL(line, "12:00 error x lost it");
    op_log_bound("log", 1000000);
    struct stat info;
    CU_ASSERT_EQUAL(stat("log", &info), 0);
    CU_ASSERT(info.st_size > 100000);
    op_log_bound("log", 1000);
    CU_ASSERT_EQUAL(stat("log", &info), 0);
    CU_ASSERT_EQUAL(info.st_size, 0);
    CU_ASSERT_EQUAL(stat("log.1", &info), 0);
    CU_ASSERT(info.st_size > 100000);
    char tail[64];
    CU_ASSERT_EQUAL(system("printf 'of before\\nfirst\\nsecond\\nthird\\n\\n' > log"), 0);
    op_log_tail("log", 10, 2, tail, sizeof tail);
    CU_ASSERT_STRING_EQUAL(tail, "second\nthird");
    op_log_tail("log", 10, 9, tail, sizeof tail);
    CU_ASSERT_STRING_EQUAL(tail, "first\nsecond\nthird");
    op_log_tail("log", 1000, 1, tail, sizeof tail); /* The log was cut since. */
    CU_ASSERT_STRING_EQUAL(tail, "third");
    op_log_tail("log", 0, 9, tail, 15); /* Only whole lines. */
    CU_ASSERT_STRING_EQUAL(tail, "third");
    CU_ASSERT_EQUAL(system("printf ' 1%%|\\r 2%%|\\r 3%%|\\n\\033[1;31mred\\033[0m\\a\\r\\nx\\033[' > log"), 0);
    op_log_tail("log", 0, 9, tail, sizeof tail);
    CU_ASSERT_STRING_EQUAL(tail, " 3%|\nred\nx");
    op_log_tail("missing", 0, 9, tail, sizeof tail);
    CU_ASSERT_STRING_EQUAL(tail, "");
    op_log_last_complaint("missing", line, sizeof line);
    CU_ASSERT_STRING_EQUAL(line, "");
    leave_folder();
}

static enum dl_rc start_process(char *const *argv, const char *out, const char *errors, pid_t *pid, struct dl_err *err)
{
    return op_process_start(&(struct op_process){.argv = argv, .out_path = out, .err_path = errors}, pid, err);
}

static void test_processes_start_or_say_why_not(void)
{
    enter_folder();
    struct dl_err err = {.text = ""};
    pid_t pid = 0;
    int status = 0;
    char *good[] = {(char[]){"/bin/sh"}, (char[]){"-c"}, (char[]){"echo out; echo err >&2; exit 7"}, NULL};
    CU_ASSERT_EQUAL_FATAL(start_process(good, "out", "err", &pid, &err), DL_OK);
    CU_ASSERT_EQUAL(op_process_wait(pid, INT64_MAX / 2, &status, &err), DL_OK);
    CU_ASSERT_EQUAL(WEXITSTATUS(status), 7);
    char *slow[] = {(char[]){"/bin/sleep"}, (char[]){"1000"}, NULL};
    CU_ASSERT_EQUAL_FATAL(start_process(slow, "out", "err", &pid, &err), DL_OK);
    CU_ASSERT_EQUAL(op_process_wait(pid, 1, &status, &err), DL_ETIMEOUT);
    char *text = NULL;
    size_t size = 0;
    CU_ASSERT_EQUAL_FATAL(dl_file_read("out", 100, &text, &size, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(text, "out\n");
    free(text);
    CU_ASSERT_EQUAL(dl_file_read("err", 2, &text, &size, &err), DL_EINVAL); /* Larger than allowed. */
    char *missing[] = {(char[]){"/nowhere/program"}, NULL};
    CU_ASSERT_EQUAL(start_process(missing, "out", "out", &pid, &err), DL_ENOTFOUND);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "/nowhere/program"));
    char *folder[] = {(char[]){"/tmp"}, NULL};
    CU_ASSERT_EQUAL(start_process(folder, "out", "out", &pid, &err), DL_EDENIED);
    CU_ASSERT_EQUAL(start_process(good, "nowhere/log", "out", &pid, &err), DL_EIO);
    CU_ASSERT_EQUAL(waitpid(-1, &status, WNOHANG), -1); /* Nothing is left behind. */
    CU_ASSERT_EQUAL(errno, ECHILD);
    leave_folder();
}

static char *echo(void *context, const char *line)
{
    (*(int *)context)++;
    char *answer = NULL;
    return asprintf(&answer, "ok: %s\n", line) < 0 ? NULL : answer;
}

static void test_control_answers_even_in_a_deep_folder(void)
{
    enter_folder();
    struct dl_err err = {.text = ""};
    struct op_rundir dir;
    char deep[300];
    snprintf(deep, sizeof deep, "%s/%0120d", base, 7); /* Longer than a socket's address may be. */
    CU_ASSERT_EQUAL_FATAL(op_rundir_create(deep, "a-job", 1, &dir, &err), DL_OK);
    char *text = NULL;
    CU_ASSERT_EQUAL(op_control_ask(&dir, "status", &text, &err), DL_ENOTFOUND);
    struct op_control control;
    CU_ASSERT_EQUAL_FATAL(op_control_open(&control, &dir, &err), DL_OK);
    pid_t child = fork();
    if (child == 0) {
        bool fine = op_control_ask(&dir, "scale 3", &text, &err) == DL_OK && strcmp(text, "ok: scale 3\n") == 0;
        _exit(fine ? 0 : 1);
    }
    int calls = 0, status = 0;
    while (waitpid(child, &status, WNOHANG) == 0) {
        struct curl_waitfd fds[1 + OP_CONTROL_CLIENTS_MAX];
        CU_ASSERT(op_control_fds(&control, fds) >= 1);
        op_control_turn(&control, 0, echo, &calls);
        usleep(1000);
    }
    CU_ASSERT_EQUAL(status, 0);
    CU_ASSERT_EQUAL(calls, 1);
    op_control_close(&control, &dir);
    CU_ASSERT_EQUAL(op_control_ask(&dir, "status", &text, &err), DL_ENOTFOUND);
    leave_folder();
}

static void test_signal_names(void)
{
    CU_ASSERT_EQUAL(op_signal_parse("KILL"), SIGKILL);
    CU_ASSERT_EQUAL(op_signal_parse("SIGTERM"), SIGTERM);
    CU_ASSERT_EQUAL(op_signal_parse("15"), SIGTERM);
    static const char *const bad[] = {"", "0", "99", "9x", "BANG", "SIG"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        CU_ASSERT_EQUAL(op_signal_parse(bad[i]), 0);
    }
}

/* Counted by hand: embedding 256x96; a layer 4x96x96 + 3x96x256 + 2x96; final norm 96. */
static void test_estimate(void)
{
    struct dl_spec spec = {
        .training = {.token_budget = 409600,
                     .batch_sequences = 8,
                     .model = {.vocab_size = 256,
                               .width = 96,
                               .layers = 3,
                               .heads = 4,
                               .kv_heads = 4,
                               .ffn_width = 256,
                               .sequence_length = 128,
                               .tied_embeddings = true}},
        .sync = {.fragments = 8, .interval = 20, .warmup = {.steps = 20, .interval = 2}, .compression = DL_CODEC_INT8},
        .syncer = {.shards = 1},
        .learners = {.replicas = 4, .max = 8}};
    struct op_estimate estimate;
    op_estimate_make(&spec, &estimate);
    uint64_t layer = 4 * 96 * 96 + 3 * 96 * 256 + 2 * 96;
    CU_ASSERT_EQUAL(estimate.parameters, 256 * 96 + 3 * layer + 96);
    CU_ASSERT_EQUAL(estimate.tokens_per_step, 1024);
    CU_ASSERT_EQUAL(estimate.tokens_per_learner_step_all, 4096);
    CU_ASSERT_EQUAL(estimate.steps_per_learner, 100);
    CU_ASSERT_EQUAL(estimate.warmup_steps, 24); /* 20 every 2 steps, 4 every 4. */
    CU_ASSERT_EQUAL(estimate.warmup_syncs, 11);
    CU_ASSERT_EQUAL(estimate.rounds, (11 + 76 / 20) * 8);
    CU_ASSERT_EQUAL(estimate.learner_bytes_least, 5 * 4 * estimate.parameters);
    CU_ASSERT(estimate.total_bytes_least > 4 * estimate.learner_bytes_least);
    CU_ASSERT_DOUBLE_EQUAL((double)estimate.down_bytes * 20 / (double)estimate.parameters, 4, 0.04);
    struct dl_spec streaming = spec;
    streaming.sync.rule = DL_RULE_TRUSTING;
    streaming.training.stage = DL_STAGE_PRETRAINING;
    streaming.sync.outer.learning_rate = 1;
    streaming.sync.tuned.compression = streaming.sync.tuned.broadcast_compression = true;
    op_estimate_make(&streaming, &estimate);
    CU_ASSERT_DOUBLE_EQUAL((double)estimate.down_bytes * 20 * 8 / (double)estimate.parameters, 4.125, 0.04);
    CU_ASSERT_DOUBLE_EQUAL((double)estimate.sync_up_bytes * 8 / (double)estimate.parameters, 2.125, 0.02);
    streaming.sync.tuned.broadcast_compression = false;
    streaming.sync.broadcast_compression = DL_CODEC_INT2; /* Pushes follow, as the syncer plans them. */
    op_estimate_make(&streaming, &estimate);
    CU_ASSERT_EQUAL(estimate.up_bytes, estimate.down_bytes);
    spec.sync.warmup.steps = DL_WARMUP_BY_LENGTH;
    op_estimate_make(&spec, &estimate);
    CU_ASSERT_EQUAL(estimate.warmup_steps, 37 + 8 + 8);
    CU_ASSERT_EQUAL(estimate.rounds, (19 + 2 + 1 + 47 / 20) * 8);
    spec.sync.mode = DL_SYNC_SYNCHRONOUS;
    op_estimate_make(&spec, &estimate);
    CU_ASSERT_EQUAL(estimate.warmup_steps, 0);
    CU_ASSERT_EQUAL(estimate.rounds, 100 / 20 * 8);
    spec.training.model.tied_embeddings = false;
    spec.training.model.kv_heads = 2;
    uint64_t before = estimate.parameters;
    op_estimate_make(&spec, &estimate);
    CU_ASSERT_EQUAL(estimate.parameters, before + 256 * 96 - 3 * 2 * 96 * 48);
    spec.training.token_budget = 0;
    op_estimate_make(&spec, &estimate);
    CU_ASSERT_EQUAL(estimate.steps_per_learner + estimate.rounds, 0);
}

static void expect_checkpoint(const char *json, const char *wanted, enum dl_rc rc, const char *says)
{
    struct dl_err err = {0};
    char id[OP_CHECKPOINT_ID_BYTES] = "none";
    CU_ASSERT_EQUAL(op_checkpoint_find(json, wanted, id, &err), rc);
    CU_ASSERT_PTR_NOT_NULL(strstr(rc == DL_OK ? id : err.text, says));
    CU_ASSERT(rc == DL_OK || strcmp(id, "none") == 0);
}

static void test_which_checkpoint_is_meant(void)
{
    static const char json[] =
        "{\"checkpoints\":[{\"id\":\"3.2\",\"name\":\"a\"},{\"id\":\"3.1\",\"name\":\"b\"},"
        "{\"id\":\"2.7\",\"name\":\"a\"},{\"id\":\"2.1\",\"name\":\"3.1\"},{\"id\":\"1.1\",\"name\":\"\"}]}";
    expect_checkpoint(json, "b", DL_OK, "3.1");
    expect_checkpoint(json, "2.7", DL_OK, "2.7");
    expect_checkpoint(json, "3.1", DL_OK, "3.1"); /* An id goes before a name. */
    expect_checkpoint(json, "a", DL_EINVAL, "3.2, 2.7");
    expect_checkpoint(json, "c", DL_ENOTFOUND, "'c'");
    expect_checkpoint(json, "", DL_ENOTFOUND, "no such"); /* Not the one without a name. */
    expect_checkpoint("{\"checkpoints\":[]}", "a", DL_ENOTFOUND, "'a'");
    expect_checkpoint("{}", "a", DL_EPROTO, "cannot be read");
    expect_checkpoint("[", "a", DL_EPROTO, "cannot be read");
}

/* Two learners: ten steps a second, but eight in the second of three stages; then one of them is killed,
 * and nothing counts. */
static void test_stages_of_the_warmup(void)
{
    static struct op_stages stages;
    stages =
        (struct op_stages){.plan = {.count = 2, .stages = {{.end = 100, .interval = 4}, {.end = 200, .interval = 8}}}};
    struct dl_learner_status learners[2] = {{.learner = 0, .uid = "a", .link = DL_LINK_CONNECTED},
                                            {.learner = 1, .uid = "b", .link = DL_LINK_CONNECTED}};
    struct dl_job_status status = {.learner_count = 2, .learners = learners};
    double step = 0, ratio = 0;
    CU_ASSERT_FALSE(op_stages_least(&stages, &ratio));
    for (int64_t tick = 0; tick < 200; tick++) {
        step += 0.25 * (step >= 100 && step < 200 ? 8 : 10);
        status.step = learners[0].step = learners[1].step = (uint64_t)step;
        op_stages_sample(&stages, &status, tick * S / 4);
    }
    CU_ASSERT_TRUE(op_stages_least(&stages, &ratio));
    CU_ASSERT_DOUBLE_EQUAL(ratio, 0.8, 0.02);
    learners[1].link = DL_LINK_LOST;
    for (int64_t tick = 200; tick < 400; tick++) {
        status.step = learners[0].step = (uint64_t)(step += 5);
        op_stages_sample(&stages, &status, tick * S / 4);
    }
    CU_ASSERT_TRUE(op_stages_least(&stages, &ratio));
    CU_ASSERT_DOUBLE_EQUAL(ratio, 0.8, 0.02);
}

static void test_last_words(void)
{
#define RAISED "diloco: uncaught exception: "
    static const struct {
        const char *command, *error, *output;
    } rows[] = {
        {"true", "", ""},
        {"printf 'a\\nno such option\\n\\n'", "no such option", "a\nno such option"},
        {"seq 12", "12", "3\n4\n5\n6\n7\n8\n9\n10\n11\n12"},
        {"printf 'line 3\\nE: x\\ny\\n\\n" RAISED "E: x y\\nleaked semaphores\\n'", "E: x y", "line 3\nE: x\ny"},
        {"printf '[rank1]: E\\n[rank1]: " RAISED "E\\nF\\n" RAISED "F\\n'; seq 5000", "E", "[rank1]: E"},
        {"printf '" RAISED "E'", "E", ""},
        {"printf '%05000d\\nend' 0", "end", "end"},
    };
    struct op_last_words words;
    enter_folder();
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        char command[256];
        snprintf(command, sizeof command, "(echo '" RAISED "of the last start'; %s) > log", rows[i].command);
        CU_ASSERT_EQUAL(system(command), 0);
        op_last_words_read("log", sizeof RAISED "of the last start", &words);
        CU_ASSERT_STRING_EQUAL(words.error, rows[i].error);
        CU_ASSERT_STRING_EQUAL(words.output, rows[i].output);
    }
    CU_ASSERT_EQUAL(system("printf 'E: %05000d' 0 > log"), 0);
    op_last_words_read("log", 0, &words);
    CU_ASSERT(strncmp(words.error, "E: 000", 6) == 0 && strlen(words.output) == sizeof words.output - 1);
    leave_folder();
}

UNIT_MAIN("local", {"last words", test_last_words}, {"stages of the warm-up", test_stages_of_the_warmup},
          {"which checkpoint is meant", test_which_checkpoint_is_meant},
          {"pace before and after", test_pace_before_and_after},
          {"pace forgets the oldest", test_pace_forgets_the_oldest}, {"formats", test_formats},
          {"frames fit every terminal", test_frames_fit_every_terminal},
          {"frame shows what matters", test_frame_shows_what_matters},
          {"a frame shows the merged share of all shards", test_frame_shows_the_merged_share_of_all_shards},
          {"view round-trips as JSON", test_view_round_trips_as_json},
          {"view keeps first and last", test_view_keeps_first_and_last_of_many_points},
          {"run folders", test_run_folders_are_numbered_and_never_overwritten},
          {"logs stay bounded", test_logs_stay_bounded_and_complaints_are_found},
          {"processes start or say why not", test_processes_start_or_say_why_not},
          {"control", test_control_answers_even_in_a_deep_folder}, {"signal names", test_signal_names},
          {"estimate", test_estimate})
