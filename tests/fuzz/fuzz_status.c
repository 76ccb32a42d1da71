/* A syncer's /status, as the operator and `diloco status` read it: combined with itself and written again, it can be
 * read again. */
#include "common/status/status.h"
#include "tests/fuzz/fuzz.h"

static char *write_status(const struct dl_job_status *status)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put(status, &out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct dl_job_status one, all, again;
    struct dl_err err;
    dl_status_init(&one);
    dl_status_init(&all);
    dl_status_init(&again);
    if (dl_status_parse((const char *)data, size, &one, &err) == DL_OK) {
        const struct dl_job_status *const shards[] = {&one, NULL, &one};
        FUZZ_CHECK(dl_status_combine(shards, 3, &all, &err) == DL_OK);
        DL_AUTO_FREE char *text = write_status(&all);
        FUZZ_CHECK(text != NULL && dl_status_parse(text, strlen(text), &again, &err) == DL_OK);
        FUZZ_CHECK(again.learner_count == all.learner_count && again.phase == all.phase);
    }
    dl_status_release(&one);
    dl_status_release(&all);
    dl_status_release(&again);
    return 0;
}
