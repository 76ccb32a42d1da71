/* Loads a job together with its document as the user wrote it, without defaults. Does I/O; any thread. */
#ifndef DL_COMMON_SPEC_DOCUMENT_H
#define DL_COMMON_SPEC_DOCUMENT_H

#include "common/buf.h"
#include "common/spec/spec.h"

/* Like dl_spec_load, and appends the job's document to `document` as JSON. */
DL_MUST_CHECK enum dl_rc dl_spec_load_document(const char *wanted, struct dl_buf *document, struct dl_spec **out,
                                               struct dl_spec_warnings *warnings, struct dl_err *err);

#endif
