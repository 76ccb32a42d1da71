/* wk_file_list: the files that a job's data paths stand for.
 *
 * A path is a file, a folder (all files below it) or a pattern ("shards/train_*.bin"). Files of one folder or pattern
 * come in the order of their names' bytes. Reads folders; any thread. Layer: worker/data. */
#ifndef WK_DATA_FILE_LIST_H
#define WK_DATA_FILE_LIST_H

#include <stdint.h>

#include "common/err.h"
#include "common/path_list.h"

#define WK_FILES_MAX 200000 /* Not counting ignored ones. */
#define WK_FOLDER_DEPTH_MAX 16

struct wk_file_list {
    uint32_t count, capacity;
    char **paths;
};

/* Appends the files of `paths`. In folders and patterns what is empty, hidden (".name"), a mark of other tools
 * ("_SUCCESS"), left over by editors and downloads, an index beside a token file, or a packed copy of a file that is
 * there is passed over; beside files that are named as tokens or JSON lines also READMEs, scripts and the like. A file
 * that was listed before, here or in `others` (may be NULL), is not taken again.
 * DL_ENOTFOUND: nothing is there, or nothing matches; DL_EDENIED; DL_EINVAL: more than WK_FILES_MAX. */
DL_MUST_CHECK enum dl_rc wk_file_list_add(struct wk_file_list *list, const struct dl_path_list *paths,
                                          const struct wk_file_list *others, struct dl_err *err);
void wk_file_list_release(struct wk_file_list *list);

#endif
