/* Reads and writes lists of terms (see terms.h). */
#include "common/terms.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

bool dl_terms_read(const char *text, uint32_t shard, uint32_t *out)
{
    for (; shard > 0 && text != NULL; shard--) {
        text = strchr(text, ',');
        text = text != NULL ? text + 1 : NULL;
    }
    if (text == NULL || text[0] < '0' || text[0] > '9') {
        return false;
    }
    char *end = NULL;
    unsigned long term = strtoul(text, &end, 10);
    if (term > DL_TERM_MAX || (*end != 0 && *end != ',')) {
        return false;
    }
    *out = (uint32_t)term;
    return true;
}

void dl_terms_write(const uint32_t *terms, uint32_t shards, char out[DL_TERMS_TEXT_MAX])
{
    size_t used = 0;
    out[0] = 0;
    for (uint32_t i = 0; i < shards; i++) {
        used += (size_t)snprintf(out + used, DL_TERMS_TEXT_MAX - used, "%s%u", i > 0 ? "," : "",
                                 DL_MIN(terms[i], (uint32_t)DL_TERM_MAX));
    }
}
