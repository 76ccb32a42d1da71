/* Converts between YAML and cJSON trees that can be edited. Numbers stay text, so 64-bit integers are exact.
 *
 * Any thread. */
#ifndef OP_SUBMIT_YAML_TREE_H
#define OP_SUBMIT_YAML_TREE_H

#include <cjson/cJSON.h>
#include <stdio.h>

#include "common/err.h"

/* Parses one document of YAML or JSON. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_yaml_tree_parse(const char *text, cJSON **out, struct dl_err *err);

/* Writes one document, which begins with "---". */
DL_MUST_CHECK enum dl_rc op_yaml_tree_print(const cJSON *tree, FILE *file, struct dl_err *err);

#endif
