/* What every unit test program is made with: one file a module, cases registered with CUnit. It exits with 0 only when
 * cases ran and all passed. `CASE=WORD build/release/unit/round` runs only the cases whose names hold the word.
 *
 *     static void test_x(void) { CU_ASSERT_EQUAL(1, 1); }
 *     UNIT_MAIN("round", {"x", test_x}) */
#ifndef DL_TESTS_UNIT_H
#define DL_TESTS_UNIT_H

#include <CUnit/Basic.h>
#include <CUnit/CUnit.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* For the inner loops of reference arithmetic, which run on one thread. */
#define UNIT_REFERENCE __attribute__((no_sanitize_thread))

static inline bool unit_is_basic_tier(void)
{
    const char *tier = getenv("TIER");
    return tier != NULL && strcmp(tier, "basic") == 0;
}

/* How many seeds a simulation runs. `make test` runs only the first ones, and so does a sanitizer, which makes each up
 * to ten times as slow. */
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
#define UNIT_SEEDS(all, first) (first)
#else
#define UNIT_SEEDS(all, first) (unit_is_basic_tier() ? (first) : (all))
#endif

/* Floats as bits: equal zeros of different sign are not equal here, and a NaN equals itself. */
static inline bool unit_same_bits(const void *a, const void *b, size_t size)
{
    return memcmp(a, b, size) == 0;
}

/* How many times as long as on a quiet machine things may take here: as many processes as shared a processor when this
 * program began, four at most. For times that have to be short against others. */
static inline int unit_slowness(void)
{
    static int slowness;
    double load = 0;
    if (slowness == 0) {
        (void)getloadavg(&load, 1);
        slowness = (int)(load / (double)sysconf(_SC_NPROCESSORS_ONLN));
        slowness = slowness < 1 ? 1 : slowness > 4 ? 4 : slowness;
    }
    return slowness;
}

/* Marks the running case as skipped, for the runner's summary. The case returns afterwards. */
static inline void unit_skip(const char *reason)
{
    printf("\nSKIP %s: %s\n", CU_get_current_test()->pName, reason);
}

struct unit_case {
    const char *name;
    void (*run)(void);
};

static const struct unit_case *unit_cases;

/* Kills the program if the case that starts now takes longer than the runner allows. A program that runs at the lowest
 * priority is limited in CPU time, and any other in wall-clock time. */
static inline void unit_start_timeout(void)
{
    static timer_t timer;
    static bool has_timer;
    const char *cpu = getenv("UNIT_CASE_CPU_SECONDS");
    const char *seconds = cpu != NULL ? cpu : getenv("UNIT_CASE_SECONDS");
    if (seconds == NULL) {
        return;
    }
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGKILL};
    has_timer =
        has_timer || timer_create(cpu != NULL ? CLOCK_PROCESS_CPUTIME_ID : CLOCK_MONOTONIC, &event, &timer) == 0;
    struct itimerspec limit = {.it_value.tv_sec = strtol(seconds, NULL, 10) * (cpu != NULL ? 1 : unit_slowness())};
    if (!has_timer || timer_settime(timer, 0, &limit, NULL) != 0) {
        perror("cannot set the timeout of a case");
        exit(2);
    }
}

/* CUnit calls this for every case. The printed name tells the runner which case was killed or crashed. */
static inline void unit_run_current(void)
{
    const struct unit_case *current = unit_cases;
    while (strcmp(current->name, CU_get_current_test()->pName) != 0) {
        current++;
    }
    printf("\ncase %s\n", current->name);
    fflush(stdout);
    unit_start_timeout();
    current->run();
}

static inline int unit_main(const char *suite_name, const struct unit_case *cases, size_t count)
{
    if (CU_initialize_registry() != CUE_SUCCESS) {
        return 2;
    }
    unit_cases = cases;
    CU_pSuite suite = CU_add_suite(suite_name, NULL, NULL);
    const char *wanted = getenv("CASE") == NULL ? "" : getenv("CASE");
    for (size_t i = 0; suite != NULL && i < count; i++) {
        if (strstr(cases[i].name, wanted) != NULL && CU_add_test(suite, cases[i].name, unit_run_current) == NULL) {
            fprintf(stderr, "cannot add test %s\n", cases[i].name);
            return 2;
        }
    }
    if (suite != NULL && suite->uiNumberOfTests == 0) {
        fprintf(stderr, "no case of %s is called '%s'; there are:\n", suite_name, wanted);
        for (size_t i = 0; i < count; i++) {
            fprintf(stderr, "  %s\n", cases[i].name);
        }
        return 2;
    }
    CU_basic_set_mode(CU_BRM_NORMAL);
    CU_ErrorCode code = CU_basic_run_tests();
    unsigned failed = CU_get_number_of_failures() + CU_get_number_of_suites_failed();
    unsigned asserts = CU_get_number_of_asserts();
    CU_cleanup_registry();
    /* A program that asserted nothing has tested nothing. */
    return code == CUE_SUCCESS && failed == 0 && asserts > 0 ? 0 : 1;
}

#define UNIT_MAIN(suite_name, ...)                                                                                     \
    int main(void)                                                                                                     \
    {                                                                                                                  \
        static const struct unit_case cases[] = {__VA_ARGS__};                                                         \
        return unit_main(suite_name, cases, sizeof cases / sizeof cases[0]);                                           \
    }

#endif
