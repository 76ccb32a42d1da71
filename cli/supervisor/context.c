/* Stores the job in the run folder, where the run's processes read it. */
#include "cli/supervisor/context.h"

#include <stdlib.h>

enum dl_rc op_supervisor_write_job(struct op_supervisor *s, struct dl_err *err)
{
    char *json = NULL;
    enum dl_rc rc = dl_spec_to_json(s->spec, &json, err);
    if (rc == DL_OK) {
        rc = op_rundir_write(&s->dir, "job.json", json, 0666, err);
        rc = rc == DL_OK && s->options->data != NULL
                 ? op_rundir_write(&s->dir, OP_DATA_FILE, s->options->data, 0666, err)
                 : rc;
    }
    free(json);
    return rc;
}
