# Checks that find faults; style is clang-format's and the compiler's business.
# dangling-handle and sizeof-container match only C++ classes, and would take a third of the matchers' time.
Checks: >
  -*,
  bugprone-*,
  -bugprone-easily-swappable-parameters,
  -bugprone-reserved-identifier,
  -bugprone-narrowing-conversions,
  -bugprone-implicit-widening-of-multiplication-result,
  -bugprone-macro-parentheses,
  -bugprone-assignment-in-if-condition,
  -bugprone-branch-clone,
  -bugprone-signal-handler,
  -bugprone-dangling-handle,
  -bugprone-sizeof-container,
  -bugprone-suspicious-include,
  -bugprone-not-null-terminated-result,
  clang-analyzer-core.*,
  clang-analyzer-deadcode.*,
  clang-analyzer-unix.*,
  -clang-analyzer-unix.Malloc,
  cert-err33-c,
  -cert-err33-c
