/* Carries out the core's actions, and takes the pipeline's results. */
#ifndef SY_SERVER_ROUNDS_H
#define SY_SERVER_ROUNDS_H

#include "syncer/server/process.h"

#define SY_NOTE_KINDS_MAX 48 /* The core has some 30. */

struct sy_dispatch {
    bool is_draining;     /* sy_server_actions is running. */
    struct sy_note_kind { /* What the core has for the log, by its kind; the last place is for all others. */
        const char *kind;
        struct dl_log_few lines;
    } notes[SY_NOTE_KINDS_MAX];
};

/* Takes and carries out all actions of the core. Call it after every event. */
void sy_server_actions(struct sy_server *server);
/* The pipeline has posted results. */
void sy_server_take_results(struct sy_server *server);

#endif
