/* Tests, in virtual time, the policy by which sites follow a remote job (operator/reconcile/guest.h). */
#include "common/wire/wire.h"
#include "operator/reconcile/guest.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define PAUSE_SECONDS (OP_GUEST_PAUSE_TIMEOUTS * 15)
#define JOIN_SECONDS 1800

static const struct op_home_news answers = {.is_heard = true, .result = -1, .timeout_seconds = 15};
static const struct op_home_news silent = {
    .result = -1, .timeout_seconds = 15, .join_timeout_seconds = JOIN_SECONDS, .error = "no route"};
static const struct op_home_news stopped = {
    .is_heard = true, .result = DL_STOP_REQUESTED, .timeout_seconds = 15, .join_timeout_seconds = JOIN_SECONDS};

static struct op_guest guest;
static int64_t now;

static void begin(void)
{
    guest = (struct op_guest){0};
    now = SECOND;
    CU_ASSERT(op_guest_follow(&guest, &answers, now) < 0 && guest.state == OP_HOME_CONNECTED);
}

/* Returns the state after so many seconds of the same news, none of which ends the site. */
static enum op_home_state after(int seconds, const struct op_home_news *news)
{
    for (int i = 0; i < seconds; i++) {
        now += SECOND;
        CU_ASSERT(op_guest_follow(&guest, news, now) < 0);
    }
    return guest.state;
}

static void test_silence_and_stops_pause_until_an_answer(void)
{
    for (int is_stop = 0; is_stop < 2; is_stop++) {
        begin();
        CU_ASSERT_EQUAL(is_stop ? after(PAUSE_SECONDS - 1, &stopped) : after(JOIN_SECONDS - 1, &silent),
                        OP_HOME_UNKNOWN);
        CU_ASSERT_EQUAL(after(2, is_stop ? &stopped : &silent), OP_HOME_UNREACHABLE);
        CU_ASSERT(op_guest_is_paused(&guest) && guest.is_stopped == (is_stop != 0));
        CU_ASSERT(after(1, &answers) == OP_HOME_CONNECTED && !guest.is_stopped);
        CU_ASSERT_EQUAL(after(1, &silent), OP_HOME_UNKNOWN);
    }
}

/* The home waits five minutes for its volume's zone, boots and pulls for 20, and holds an election of two. */
static void test_learners_stay_for_a_failover(void)
{
    struct op_wanted wanted = {.endpoints_known = true};
    begin();
    (void)after(300 + 1200 + 120, &silent);
    op_guest_restrict(&guest, &wanted);
    CU_ASSERT(wanted.holds_work && !wanted.suspend && !wanted.endpoints_known);
    (void)after(1, &answers);
    op_guest_restrict(&guest, &wanted);
    CU_ASSERT_FALSE(wanted.holds_work);
}

static bool holds_after(int seconds)
{
    struct op_wanted wanted = {0};
    (void)op_guest_limit_hold(&guest, 100 * SECOND, now);
    now += seconds * SECOND;
    int64_t due_ns = op_guest_limit_hold(&guest, 100 * SECOND, now);
    op_guest_restrict(&guest, &wanted);
    CU_ASSERT(!wanted.suspend && wanted.holds_work == (due_ns > now));
    return wanted.holds_work;
}

static void hear_relay(const char *home)
{
    cJSON *status = cJSON_CreateObject(), *relay = cJSON_AddObjectToObject(status, "relay");
    cJSON_AddStringToObject(relay, "home", home);
    cJSON_AddStringToObject(relay, "manifest",
                            "{apiVersion: diloco.dev/v1alpha1, kind: DecoupledDiLoCoJob, metadata: {name: big}, spec: "
                            "{training: {tokenBudget: 1000, data: {paths: [x]}}, sync: {joinTimeoutSeconds: 7200}}}");
    op_guest_read(&guest, status);
    cJSON_Delete(status);
}

static void test_the_hold_ends_although_the_relay_is_down(void)
{
    guest = (struct op_guest){0}; /* A new operator has not heard the relay, so it has only the site's own limit. */
    now = SECOND;
    CU_ASSERT(holds_after(99) && !holds_after(1));
    hear_relay("connected");
    CU_ASSERT_FALSE(holds_after(1));
    hear_relay("unknown");
    CU_ASSERT(holds_after(7000));
    hear_relay("unknown"); /* A restarted relay counts the silence from zero. */
    CU_ASSERT(holds_after(199) && !holds_after(1));
    op_guest_release(&guest);
}

static void test_own_sleep_and_clock_steps_are_not_silence(void)
{
    begin();
    now += 8 * 3600 * SECOND;
    CU_ASSERT_EQUAL(after(5, &silent), OP_HOME_UNKNOWN);
    now -= 3600 * SECOND;
    CU_ASSERT_EQUAL(after(5, &silent), OP_HOME_UNKNOWN);
    CU_ASSERT_EQUAL(guest.silent_ns, 8 * SECOND);
}

static void test_other_results_and_refusals_count_at_once(void)
{
    static const int results[] = {DL_STOP_SUCCEEDED, DL_STOP_TIMEOUT, DL_STOP_FAILED};
    for (size_t i = 0; i < sizeof results / sizeof results[0]; i++) {
        begin();
        CU_ASSERT_EQUAL(op_guest_follow(&guest, &(struct op_home_news){.result = results[i]}, now), results[i]);
    }
    struct op_home_news refusal = answers;
    refusal.is_refused = true;
    CU_ASSERT_EQUAL(after(1, &refusal), OP_HOME_REFUSED);
}

static void test_a_learners_result_counts_unless_it_is_a_stop(void)
{
    static const struct {
        const char *name;
        int before, after;
    } rows[] = {
        {"succeeded", -1, DL_STOP_SUCCEEDED},
        {"timeout", -1, DL_STOP_TIMEOUT},
        {"failed", -1, DL_STOP_FAILED},
        {"requested", -1, -1},
        {"", -1, -1},
        {"succeeded", DL_STOP_FAILED, DL_STOP_FAILED},
    };
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        struct op_progress progress = {.result = rows[i].before};
        CU_ASSERT_EQUAL(op_guest_take_result(rows[i].name, &progress), rows[i].before != rows[i].after);
        CU_ASSERT_EQUAL(progress.result, rows[i].after);
    }
}

UNIT_MAIN("guest", {"silence and stops pause a site until an answer", test_silence_and_stops_pause_until_an_answer},
          {"learners stay for a failover", test_learners_stay_for_a_failover},
          {"its own sleep and clock steps are not silence", test_own_sleep_and_clock_steps_are_not_silence},
          {"other results and refusals count at once", test_other_results_and_refusals_count_at_once},
          {"a learner's result counts unless it is a stop", test_a_learners_result_counts_unless_it_is_a_stop},
          {"the hold ends although the relay is down", test_the_hold_ends_although_the_relay_is_down})
