/* dl_data_identity: what a job is trained on, as words of the form key=value that two sides can compare:
 *
 *     revision=1 files=103 tokens=10300000000 content=8c1f03b2a9d4e611 held_out=103000000 sequence=1024 seed=1
 *
 * A learner says it in its HELLO, the syncer keeps it with the ledger of the data. Pure; any thread. */
#ifndef DL_COMMON_DATA_IDENTITY_H
#define DL_COMMON_DATA_IDENTITY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Whether `theirs` differs from `kept`. Then `out` gets the words that do, for people: "files 103, here 104; seed 1,
 * here 2", as many as fit into `size` bytes. */
bool dl_data_identity_differs(const char *kept, const char *theirs, char *out, size_t size);

/* Appends the same differences for programs, each with its value in `kept`: " files=103 seed=none". */
void dl_data_identity_append_fields(const char *kept, const char *theirs, char *out, size_t size);

/* Whether two identities of one stream differ only in how it is cut into positions: in `layout`, and in the `span` that
 * follows from it. A learner can read any layout, so it adopts the job's. It can also count batches if the job does;
 * the other words then tell nothing until it has. */
bool dl_data_identity_differs_in_layout(const char *kept, const char *theirs);

/* The value of the word `key` as a number to this base; 0 when there is none. */
uint64_t dl_data_identity_number(const char *identity, const char *key, int base);

#endif
