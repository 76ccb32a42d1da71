# Decoupled DiLoCo. Targets marked (root) create network namespaces or a cluster.
#
# Try it; these install missing system packages
#   make demo              train the built-in model on real text (JOB=job.yaml)
#   make demo-pytorch      train a PyTorch script (PYTHON=a Python with torch)
#   make demo-jax          train a Flax script, in an environment from PyPI
#   make demo-sites        train from three sites with different links, one behind NAT (root)
#   make demo-cluster      start a local Kubernetes cluster with a job that scavenges and is preempted (root)
#
# Build
#   make                   programs and library, in build/<variant>
#   make deps              install the Debian packages for the build, the demo and the tests
#   make install           install programs, library and header under $(DESTDIR)$(PREFIX)
#   make wheel             the release build's wheels and the sdist, in build/release/wheel (ARCHS="amd64 arm64", or native)
#   make push              push the release build's images to REGISTRY=HOST/PATH and print the Helm command (ARCHS, IMAGE_TAG)
#   make release-images    those images as OCI archives, in build/release-images (ARCHS, IMAGE_TAG, IMAGE_PREFIX=localhost)
#   make images            images of the local build for the test cluster, in build/<variant>/images (IMAGE_TAG=dev)
#   make release           make test-full on the last commit, then its release files, in build/release-files (root)
#   make release-files     only those files, for a commit that has passed make test-full
#   make manifests         regenerate the CRD, the job reference and helm/install.yaml (HELM=path)
#   make docs              the documentation site, in build/docs/site; fails on dead links
#   make pictures          regenerate the dashboard screenshots (RUN=folder)
#   make compile-commands  compile_commands.json for clangd
#   make clean             remove build/
#
# Test; ONLY="core spec" selects test programs, and CASE=word selects cases
#   make test              unit tests, and integration tests that cover each feature once
#   make test-full         the gate of a release: make test, the other integration tests, the cluster, sanitizers, lint and the upgrade (root)
#   make soak              the long searches for faults, once per release (root; ONLY="outcomes idioms simulations fuzzing walkthroughs goals")
#   make test-ci           what CI runs: make test, sanitizers, lint, the fixtures and two cluster tests (root)
#   make durations         record the durations of the last make test-full, which set the timeouts
#   make test-quick        the short unit tests, one short run and the linters
#   make unit              unit tests
#   make sanitize          unit tests under the address, undefined behavior and thread sanitizers
#   make integration       tests with real processes (TIER=basic: those of make test; TIER=full: the others)
#   make lint              formatting, static analysis, layering and documentation checks
#   make lint-selftest     check that each linter finds a planted fault
#   make test-cluster      tests on a local two-node Kubernetes cluster (root), or on KUBECONFIG's
#   make test-walkthroughs  follow the walkthroughs on that cluster (root)
#   make soak-cluster      a scavenging job under random disruptions (root; DISRUPTIONS=50 SEED=1)
#   make test-cluster-long  real Kueue and autoscalers, jobs that end badly, and diloco submit with a real registry (root; needs Go)
#   make test-long         long simulations, more drawn scripts and kills, deep lint, test-cluster-long, and cluster tests on Kubernetes 1.36 built from source (root)
#   make test-install      tests/install/README.md, in clean Debian roots (root; ONLY="wheel arm64" selects rows)
#   make test-upgrade      the upgrade from the last release (root; ONLY="runs pytorch cluster", OLD=folder)
#   make test-outcomes     whole drawn jobs with faults, judged by their exports, beside the last release (ONLY="absent-shard equal:3")
#   make test-idioms       the idioms of well-known scripts, under DDP and in disturbed jobs (ONLY="plain: loaders:" or rows)
#   make test-compat       load exported weights in transformers, and train with torchtitan, nanochat, DeepSpeed and Flax NNX
#   make test-gpu          ordinary GPU scripts as jobs, judged by their exports (ONLY="bf16 graph")
#   make sim               seeded simulations (SEEDS=100000 FIRST_SEED=1)
#   make sim-selftest      check that the simulations find planted faults and cover every transition
#   make fuzz              fuzz decoders and state machines (MINUTES=60 ONLY="wire job")
#
# Measure; results go to build/results
#   make bench             benchmarks (ONLY="merge start"; links, large, cost, elastic, jax, autoscale, scale and release run only when named)
#   make bench-gpu         what a job adds to a script on a GPU (ONLY="step loss")
#   make gpu-kit           both GPU commands as one archive, for a machine without a network
#   make bench-goals       the parts of them that a release must pass (ONLY=gate)
#   make bench-baseline    run the benchmarks and store the results as the baseline
#   make results           regenerate docs/results.md and the README's results from the result files
#   make bench-deps        install PyTorch for the comparisons (5.6 GB)
#   make bench-starts      the start of a first learner and of a replacement, on the test cluster (root; REPEATS=3)
#   make bench-operator    1,000 jobs and 10,000 pods, then 3,000 nodes, on a real API server (root; YARDSTICK=1 adds a Go controller)
#   make experiment        model quality at equal tokens; experiment-long takes hours and can be resumed
#   make experiment-guard  the effect of malicious learners (ROWS="rate m4")
#
# Variables: SAN=address|undefined|thread (address includes undefined)  DEBUG=1  V=1 (show commands)  PREFIX=/usr/local
#            CC, CPPFLAGS, CFLAGS, LDFLAGS and PKG_CONFIG_PATH, also from the environment

SHELL := /bin/bash
.DEFAULT_GOAL := all
.DELETE_ON_ERROR:
# Tests start hundreds of Python processes, which should not compile the same modules each time.
unexport PYTHONDONTWRITEBYTECODE

SAN ?=
DEBUG ?=
FUZZ ?= # For make fuzz, which sets it.
PREFIX ?= /usr/local
VARIANT := $(if $(FUZZ),fuzz,$(if $(SAN),san-$(SAN),$(if $(DEBUG),debug,release)))
BUILD := build/$(VARIANT)
Q := $(if $(V),,@)
ifeq ($(origin CC),default)
  CC := $(shell bash release/find_compiler.sh)
endif

# Warnings are errors with the compiler that CI uses, GCC 16. Other versions warn about other things.
WERROR := $(if $(filter 16 16.%,$(shell $(CC) -dumpversion 2> /dev/null)),-Werror)
WARN := -Wall -Wextra $(WERROR) -Wshadow -Wconversion -Wstrict-prototypes -Wmissing-prototypes -Wpointer-arith -Wvla \
  -Wwrite-strings -Wformat=2 -Wundef -Wswitch-enum
HARDEN := -D_FORTIFY_SOURCE=2 -fstack-protector-strong
CFLAGS_ALL := -std=gnu23 -g -fPIC -pthread -I. -D_GNU_SOURCE -ffp-contract=off -fno-math-errno $(WARN)
LDFLAGS_ALL := -pthread -Wl,-z,relro,-z,now $(LDFLAGS)
ifneq ($(FUZZ),)
  CC := clang-22
  # The compiler of all other builds warns; this one is silent.
  CFLAGS_ALL += -w -O1 -fno-omit-frame-pointer -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all
  LDFLAGS_ALL += -fsanitize=address,undefined
else ifneq ($(SAN),)
  # One build and one run find what two would: the address sanitizer has the undefined one beside it.
  SANITIZERS := $(if $(filter address,$(SAN)),-fsanitize=address -fsanitize=undefined,-fsanitize=$(SAN))
  # Their reports need only line tables, which compile much faster than full debug information.
  CFLAGS_ALL += -O1 -g1 -fno-omit-frame-pointer $(SANITIZERS) $(if $(filter thread,$(SAN)),,-fno-sanitize-recover=all)
  LDFLAGS_ALL += $(SANITIZERS)
else ifneq ($(DEBUG),)
  CFLAGS_ALL += -O0
else
  CFLAGS_ALL += -O2 $(HARDEN)
endif
# An initializer that names one member of a union must clear the rest of it. Clang does so without the option.
ZERO_UNIONS := -fzero-init-padding-bits=unions
CFLAGS_ALL += $(shell $(CC) $(ZERO_UNIONS) -E -x c /dev/null &> /dev/null && echo $(ZERO_UNIONS))
# Assertions stay in every build, although conda's compilers ask for NDEBUG.
CFLAGS_ALL += $(filter-out -DNDEBUG,$(CPPFLAGS) $(CFLAGS))
# Numeric kernels: worth -O3, and still without contraction or reassociation, so that bits agree between machines.
KERNEL_CFLAGS := $(if $(SAN)$(DEBUG)$(FUZZ),,-O3)

# release/check_build_deps.sh writes the libraries' flags into this folder, so only recipes may use these variables.
FOUND := $(BUILD)/libraries
found = $(strip $(shell cat $(FOUND)/$(1)))
LIBS_CFLAGS = $(call found,cflags)
LIBS = $(call found,libs)
LLHTTP_CFLAGS = $(call found,llhttp-cflags)
LLHTTP_LIBS = $(call found,llhttp-libs)

# A component is all sources below its folder; main_*.c are programs.
sources = $(shell find $(1) -name '*.c' ! -name 'main_*.c' ! -path 'worker/agent/*' 2>/dev/null | LC_ALL=C sort)
objects = $(patsubst %.c,$(BUILD)/obj/%.o,$(1))

COMPONENTS := common syncer worker operator cli sim
$(foreach c,$(COMPONENTS),$(eval SRC_$(c) := $(call sources,$(c))))
LIB_SRC := $(call sources,worker/link) $(SRC_common)

PROGRAM_SRC := $(shell find $(COMPONENTS) -name 'main_*.c' | LC_ALL=C sort)
program_name = $(BUILD)/bin/$(subst _,-,$(patsubst main_%.c,%,$(notdir $(1))))
PROGRAMS := $(foreach p,$(PROGRAM_SRC),$(call program_name,$(p)))

UNIT_SRC := $(sort $(wildcard tests/unit/test_*.c))
# Inputs of the fuzz targets run with the unit tests.
FUZZ_SRC := $(sort $(wildcard tests/fuzz/fuzz_*.c))
UNIT_BIN := $(patsubst tests/unit/test_%.c,$(BUILD)/unit/%,$(UNIT_SRC)) $(patsubst tests/fuzz/%.c,$(BUILD)/unit/%,$(FUZZ_SRC))
FUZZ_BIN := $(patsubst tests/fuzz/fuzz_%.c,$(BUILD)/targets/%,$(FUZZ_SRC))
BENCH_SRC := $(sort $(wildcard tests/bench/bench_*.c))
BENCH_BIN := $(patsubst tests/bench/bench_%.c,$(BUILD)/bench/%,$(BENCH_SRC))
TOOL_SRC := $(sort $(wildcard tests/integration/tool_*.c))
TOOL_BIN := $(patsubst tests/integration/tool_%.c,$(BUILD)/tools/%,$(TOOL_SRC))

INTEGRATION := $(sort $(wildcard tests/integration/test_*.py tests/integration/test_*.sh))

ARCHIVES := $(foreach c,$(COMPONENTS),$(if $(SRC_$(c)),$(BUILD)/lib/$(c).a))

.PHONY: all programs library help deps demo demo-pytorch demo-jax demo-sites test test-full test-ci durations test-quick test-long unit unit-programs integration fuzz sanitize compile-commands sim sim-selftest test-compat bench bench-baseline bench-deps experiment experiment-guard experiment-long lint lint-selftest manifests \
  bench-operator results images test-cluster demo-cluster docs pictures release wheel test-upgrade install clean FORCE
all: programs library
programs: $(PROGRAMS)
library: $(BUILD)/lib/libdiloco.a $(BUILD)/lib/libdiloco.so

help:
	@sed -n '1,/^$$/s/^#$$//;1,/^SHELL/s/^# //p' Makefile

# --- compiling -----------------------------------------------------------------------------------------------------------

# Writes a text to the target unless it is there already, so that only a change rebuilds what depends on it.
record = mkdir -p $(@D); text='$(subst ','\'',$(strip $(1)))'; echo "$$text" | cmp -s - $@ || echo "$$text" > $@

# Names all missing packages before the first file is compiled.
$(FOUND)/toolchain: FORCE
	@$(call record,$(CC) $(CPPFLAGS) $(CFLAGS) $(LDFLAGS) $(PKG_CONFIG) $(PKG_CONFIG_PATH) $(CONDA_PREFIX))
$(FOUND)/checked: release/check_build_deps.sh release/fetch_sources.sh release/find_compiler.sh $(FOUND)/toolchain
	@CC='$(CC)' bash $< $(FOUND) && touch $@

# Objects depend on the flags that they were built with.
CODE_FLAGS := $(filter-out -Werror,$(CC) $(CFLAGS_ALL) $(KERNEL_CFLAGS) $(LDFLAGS))
$(BUILD)/flags: $(FOUND)/checked FORCE
	@$(call record,$(CODE_FLAGS) $(LIBS_CFLAGS))

# Kernels are named by their folder.
$(BUILD)/obj/syncer/merge/%.o $(BUILD)/obj/common/tensor/codec%.o $(BUILD)/obj/worker/model/%.o \
  $(BUILD)/obj/worker/link/core/product%.o: OPTIMIZE := $(KERNEL_CFLAGS)

# Most unit tests run for less time than it takes to optimize them. The exceptions compute references or simulate.
OPTIMIZED_TESTS := adamw blas gemm guard guard_honest kernels ledger merge merge_bits model model_steps
$(call objects,$(filter-out $(OPTIMIZED_TESTS:%=tests/unit/test_%.c),$(UNIT_SRC))): OPTIMIZE := -O0 -U_FORTIFY_SOURCE -Wno-format-truncation

ifneq ($(findstring clang,$(CC)),)
  # clang passes over `#pragma GCC target`, by which these files name their instructions.
  $(BUILD)/obj/%_avx2.o: CFLAGS_ALL += -mavx2
  $(BUILD)/obj/%_avx512.o: CFLAGS_ALL += -mavx2 -mavx512f -mavx512bw -mavx512vl -mavx512dq
endif

# The example includes <diloco.h>, as users do.
$(BUILD)/obj/tests/unit/test_example.o: CFLAGS_ALL += -Iworker/link

$(BUILD)/obj/%.o: %.c $(BUILD)/flags
	@mkdir -p $(@D)
	@echo "  CC   $<"
	$(Q)$(CC) $(CFLAGS_ALL) $(LIBS_CFLAGS) $(OWN_CFLAGS) $(OPTIMIZE) -MMD -MP -c -o $@ $<

# llhttp and cJSON are compiled in where the system has no library of them.
COMPILED_IN := $(patsubst %,$(BUILD)/obj/libraries/%.o,llhttp api http cJSON)
$(BUILD)/lib/common.a $(BUILD)/lib/libdiloco.a: $(COMPILED_IN)
$(BUILD)/obj/common/net/http.o: OWN_CFLAGS = $(LLHTTP_CFLAGS)
$(BUILD)/obj/common/net/http.o: $(FOUND)/llhttp-cflags
$(COMPILED_IN:$(BUILD)/obj/%.o=$(BUILD)/%.c) $(FOUND)/llhttp-cflags: $(FOUND)/checked ;
$(COMPILED_IN): $(BUILD)/obj/%.o: $(BUILD)/%.c $(BUILD)/flags
	@mkdir -p $(@D)
	@echo "  CC   $<"
	$(Q)$(CC) $(CFLAGS_ALL) $(LLHTTP_CFLAGS) -w -MMD -MP -c -o $@ $<

$(BUILD)/obj/common/page/page.o: CFLAGS_ALL += --embed-dir=.
# ccache 4.7 does not notice when a file of #embed changes.
$(BUILD)/obj/common/page/page.o: export CCACHE_DISABLE := 1

# Every source with the flags that it is compiled with here.
compile-commands: $(FOUND)/checked
	@{ echo '['; separator=; for file in $(foreach c,$(COMPONENTS),$(SRC_$(c))) $(PROGRAM_SRC) $(UNIT_SRC) $(FUZZ_SRC) $(BENCH_SRC) $(TOOL_SRC); do \
	  printf '%s{"directory": "%s", "file": "%s", "command": "%s"}' "$$separator" '$(CURDIR)' "$$file" \
	    '$(CC) $(CFLAGS_ALL) --embed-dir=. $(LIBS_CFLAGS) $(LLHTTP_CFLAGS) -c '"$$file"; separator=$$',\n'; done; echo; echo ']'; } > compile_commands.json

define archive_rule
$(BUILD)/lib/$(1).a: $(call objects,$(SRC_$(1)))
	@mkdir -p $$(@D)
	@rm -f $$@
	$$(Q)$(AR) rcsD $$@ $$^
endef
$(foreach c,$(COMPONENTS),$(eval $(call archive_rule,$(c))))

$(BUILD)/lib/libdiloco.a: $(call objects,$(LIB_SRC))
	@mkdir -p $(@D)
	@rm -f $@
	$(Q)$(AR) rcsD $@ $^

# Only the public functions (diloco_*) are visible from outside the shared library, and of common/ it has what it uses.
# It is never unloaded, since its watchdog outlasts the handles.
$(BUILD)/lib/libdiloco.so: $(call objects,$(call sources,worker/link)) $(BUILD)/lib/common.a worker/link/libdiloco.map
	@mkdir -p $(@D)
	$(Q)$(CC) -shared $(LDFLAGS_ALL) -Wl,--version-script=worker/link/libdiloco.map -Wl,-soname,libdiloco.so.0 -o $@ \
	  -Wl,-z,nodelete $(filter %.o %.a,$^) $(call found,openssl-libs) -lm $(LLHTTP_LIBS)
	$(Q)ln -sf libdiloco.so $@.0 # Under the name that programs load, so that they also start with this folder.

define program_rule
$(call program_name,$(1)): $(call objects,$(1)) $(ARCHIVES)
	@mkdir -p $$(@D)
	@echo "  LD   $$@"
	$$(Q)$(CC) $$(LDFLAGS_ALL) $(if $(SAN),,-pie) -o $$@ $$< -Wl,--as-needed -Wl,--start-group $(ARCHIVES) -Wl,--end-group $$(LIBS)
endef
$(foreach p,$(PROGRAM_SRC),$(eval $(call program_rule,$(p))))

# diloco-agent runs in users' images, so it is static and has no sanitizer. Only the images and the tests need it.
AGENT := $(BUILD)/tools/diloco-agent
AGENT_LINKING := -static-pie
$(AGENT): worker/agent/agent.c worker/agent/recorder.c worker/agent/recorder.h common/agent.h common/env.h common/exit_codes.h common/open_files.h \
          $(shell grep -o 'worker/python/[^"]*\.py' worker/agent/recorder.c)
	@mkdir -p $(@D)
	@echo "  LD   $@"
	$(Q)$(CC) -std=gnu23 -I. --embed-dir=. -D_GNU_SOURCE $(WARN) -O2 $(HARDEN) $(AGENT_LINKING) -s -o $@ $(filter %.c,$^)

# There are some 300 test programs, and gold links each in a third of the time.
TEST_LINKER := $(if $(shell command -v ld.gold),-fuse-ld=gold)
TEST_LIBS := -lcunit
define test_binary
	@mkdir -p $(@D)
	@echo "  LD   $@"
	$(Q)$(CC) $(LDFLAGS_ALL) $(TEST_LINKER) -o $@ $< -Wl,--as-needed -Wl,--start-group $(ARCHIVES) -Wl,--end-group $(LIBS) $(TEST_LIBS)
endef
define fuzz_binary
	@mkdir -p $(@D)
	@echo "  LD   $@"
	$(Q)$(CC) $(LDFLAGS_ALL) -o $@ $(filter %.o,$^) -Wl,--as-needed -Wl,--start-group $(ARCHIVES) -Wl,--end-group $(LIBS)
endef
# Allocations that fail: of all that is linked in.
ALLOCATIONS := malloc calloc realloc aligned_alloc strdup strndup asprintf __asprintf_chk
$(BUILD)/unit/kube_memory $(BUILD)/unit/memory: LDFLAGS_ALL += $(ALLOCATIONS:%=-Wl,--wrap=%)
$(BUILD)/unit/peers: LDFLAGS_ALL += -Wl,--wrap=clock_gettime
$(BUILD)/unit/%: $(BUILD)/obj/tests/unit/test_%.o $(ARCHIVES)
	$(test_binary)
$(BUILD)/unit/fuzz_%: $(BUILD)/obj/tests/fuzz/fuzz_%.o $(BUILD)/obj/tests/fuzz/replay.o $(BUILD)/obj/tests/fuzz/assert.o $(ARCHIVES)
	$(fuzz_binary)
$(BUILD)/targets/%: $(BUILD)/obj/tests/fuzz/fuzz_%.o $(BUILD)/obj/tests/fuzz/assert.o $(ARCHIVES)
	$(fuzz_binary)
$(BUILD)/targets/%: LDFLAGS_ALL += -fsanitize=fuzzer
ifneq ($(FUZZ),)
# For what decides, the bytes are a schedule. No number that it compares would help to find the next one.
$(BUILD)/obj/syncer/core/%.o $(BUILD)/obj/worker/link/core/%.o $(BUILD)/obj/operator/reconcile/%.o $(BUILD)/obj/tests/%.o: \
  CFLAGS_ALL += -O2 -fno-sanitize-coverage=trace-cmp
endif
$(BUILD)/bench/%: $(BUILD)/obj/tests/bench/bench_%.o $(ARCHIVES)
	$(test_binary)
$(BUILD)/tools/%: $(BUILD)/obj/tests/integration/tool_%.o $(ARCHIVES)
	$(test_binary)

# Keeps the objects that only pattern rules name. A bare .SECONDARY would skip a new source that is older than its archive.
.SECONDARY: $(call objects,$(UNIT_SRC) $(FUZZ_SRC) $(BENCH_SRC) $(TOOL_SRC) tests/fuzz/replay.c tests/fuzz/assert.c)
-include $(shell find $(BUILD)/obj -name '*.d' 2>/dev/null)

# --- running -------------------------------------------------------------------------------------------------------------

deps:
	@tests/deps.sh

JOB ?= crds/samples/demo.yaml
# A learner is killed at 35 % of the token budget and one more joins at 55 %.
DEMO_CHAOS := kill@35%:2,join@55%
demo:
	@tests/deps.sh build demo
	+@release/build_briefly.sh programs
	@mkdir -p build/results
	$(BUILD)/bin/diloco run $(JOB) --chaos $(DEMO_CHAOS) --results build/results/demo.json --sample "The word "

# A CPU build of PyTorch is downloaded unless PYTHON names a Python that has PyTorch.
demo-pytorch:
	@tests/deps.sh build demo $(if $(PYTHON),,pytorch)
	+@release/build_briefly.sh programs library
	@mkdir -p build/results
	python=$(or $(PYTHON),$$(tests/cpu_pytorch.sh)) && \
	  PYTHONPATH=worker/python $(BUILD)/bin/diloco run docs/examples/train.yaml --chaos $(DEMO_CHAOS) --results build/results/demo-pytorch.json \
	  --evaluator "$$python docs/examples/evaluate.py" -- "$$python" docs/examples/train.py

# The learners share their compiled programs.
demo-jax:
	@tests/deps.sh build demo wheel
	+@release/build_briefly.sh programs library
	@mkdir -p build/results
	python=$$(tests/jax.sh) && JAX_PLATFORMS=cpu JAX_COMPILATION_CACHE_DIR=$(CURDIR)/build/jax-cache \
	  JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS=0 PYTHONPATH=worker/python $(BUILD)/bin/diloco run docs/examples/train_jax.yaml \
	  --chaos $(DEMO_CHAOS) --results build/results/demo-jax.json \
	  --evaluator "$$python docs/examples/train_jax.py --evaluate" -- "$$python" docs/examples/train_jax.py

demo-sites:
	@tests/deps.sh build demo sites
	+@release/build_briefly.sh programs
	/usr/bin/python3 tests/bench/bench_sites.py --build $(BUILD)

# Under the thread sanitizer: the programs that have threads.
THREADED := adamw blas bond bulk diloco diloco_memory diloco_refused diloco_trouble example gemm generate intake jobs kernels link_io local merge merge_bits model model_steps peers pool push serve server server_loop train
ifeq ($(SAN),thread)
  UNIT_BIN := $(filter $(THREADED:%=$(BUILD)/unit/%),$(UNIT_BIN))
endif

# ONLY="NAME..." chooses among tests (and benchmarks); a name that there is not is told with those that there are.
ONLY ?=
chosen = $(if $(ONLY),$(foreach name,$(ONLY),$(or $(filter %/$(name) %/test_$(name).py %/test_$(name).sh,$(1)),\
  $(error "$(name)" is not one of: $(patsubst test_%,%,$(basename $(notdir $(1))))))),$(1))

ifneq ($(filter unit,$(MAKECMDGOALS)),)
  UNIT_BIN := $(call chosen,$(UNIT_BIN))
endif
unit-programs: $(UNIT_BIN)
unit: $(UNIT_BIN)
	@SAN=$(SAN) tests/run_unit.sh $(BUILD) $(UNIT_BIN)

integration: programs library $(TOOL_BIN) $(AGENT)
	@tests/run_integration.sh $(BUILD) $(call chosen,$(INTEGRATION))

# Named together, the tiers share one schedule, which runs each test once.
test:
	@$(if $(filter test-full test-ci,$(MAKECMDGOALS)),:,tests/run_all.sh basic)
test-full test-ci:
	@tests/run_all.sh $(@:test-%=%)
.PHONY: soak test-idioms test-outcomes
soak:
	@tests/soak.sh $(ONLY)
durations:
	@tests/integration/lib/durations.py record build

# Kubernetes' own gang scheduling needs a newer release than conda-forge has, so this builds one from source.
test-long: export TEST_SECONDS := 7200
test-long: export UNIT_TIMEOUT_SECONDS := 7200
test-long:
	@$(MAKE) --no-print-directory sim sim-selftest test-cluster-long
	@$(MAKE) --no-print-directory test-compat test-slurm demo-jax
	@SEEDS=6:60 $(MAKE) --no-print-directory integration ONLY=python_frameworks
	@DURABLE_KILLS=200 $(MAKE) --no-print-directory integration ONLY=durable CASE=any_instant
	@RESULTS_SEEDS=2000 $(MAKE) --no-print-directory integration ONLY=results_seeds
	@SIM_SEEDS=60 PASS_SEEDS=24 $(MAKE) --no-print-directory SAN=address unit ONLY="core_pace controller_sim guard_honest passes"
	@SIM_SEEDS=2000 $(MAKE) --no-print-directory SAN=address unit ONLY=core_sim
	@SIM_SEEDS=2000 $(MAKE) --no-print-directory unit ONLY="controller_edits controller_endings controller_overlap controller_truth site_sim liveness_sim"
	@LINT_DEEP=1 $(MAKE) --no-print-directory lint
	@tests/sim/user_actions.py --build $(BUILD) && tests/sim/selftest_user_actions.py --build $(BUILD)
	@DILOCO_CLUSTER_SOURCE=1 SCHEMA_ALL=1 $(MAKE) --no-print-directory test-cluster

.PHONY: test-slurm
test-slurm:
	@tests/deps.sh build test slurm
	@$(MAKE) --no-print-directory -j$$(nproc) programs library
	@/usr/bin/python3 tests/integration/long_slurm.py --build $(BUILD) $(CASE)

test-quick:
	@tests/deps.sh build test lint
	@tests/run_quick.sh $(UNIT_BIN)

MINUTES ?= 60
fuzz:
ifeq ($(FUZZ),)
	@tests/deps.sh build test fuzz
	@$(MAKE) --no-print-directory -j$$(nproc) FUZZ=1 SAN= DEBUG= ONLY="$(ONLY)" fuzz
	@tests/fuzz/run.py --build build/fuzz --minutes $(MINUTES) $(ONLY)
else
fuzz: $(call chosen,$(FUZZ_BIN))
endif

SEEDS ?= 100000
FIRST_SEED ?= 1
sim: $(BUILD)/unit/core_sim $(BUILD)/unit/failover_sim $(BUILD)/unit/controller_churn
	@tests/sim/seeds.py --seeds $(SEEDS) --first $(FIRST_SEED) --build $(BUILD)
sim-selftest:
	@$(MAKE) --no-print-directory $$(tests/sim/selftest.py --build $(BUILD) --programs)
	@tests/sim/selftest.py --build $(BUILD)

sanitize:
	@for san in address thread; do \
	  echo "$$san sanitizer"; $(MAKE) --no-print-directory -j$$(nproc) SAN=$$san unit || exit 1; done

lint:
	@tests/deps.sh build test lint
	@tests/lint/lint.sh $(ONLY)

lint-selftest:
	@tests/deps.sh build test fuzz lint
	@tests/lint/selftest.sh

test-idioms:
	@tests/deps.sh build test
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs library
	@python=$$(tests/pytorch.sh) && OMP_WAIT_POLICY=passive "$$python" tests/compat/test_idioms.py --build $(BUILD) $(ONLY)

test-outcomes:
	@tests/deps.sh build test
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs library
	@python=$$(tests/pytorch.sh) && release=$$(tests/compat/old_tree.sh "$$(tests/compat/upgrade.sh last)") && \
	  "$$python" tests/outcomes/run.py --build $(BUILD) --release "$$release" $(ONLY)

# The environment is made by the test itself when it is missing.
test-compat bench-deps:
	@tests/deps.sh build test
	@$(MAKE) --no-print-directory -j$$(nproc) programs library $(TOOL_BIN)
	@tests/compat/test_transformers.sh --build $(BUILD)
	@$(if $(filter test-compat,$@),tests/compat/test_libraries.sh --build $(BUILD))
	@$(if $(filter test-compat,$@),tests/deps.sh demo && tests/bench/bench_frameworks.py --build $(BUILD))

# One that fails is named, and the others go on. Those in Python run the real programs.
BENCH_SCRIPTS := syncer recovery pytorch sim plan page links large sites cost elastic jax frameworks autoscale regions release scale
# Only when they are named: they take ten minutes or more, or install torchft from PyPI.
BENCH_LONG := links large cost elastic jax frameworks autoscale regions release scale
BENCH_WANTED := $(if $(ONLY),$(ONLY),$(BENCH_BIN:$(BUILD)/bench/%=%) $(filter-out $(BENCH_LONG),$(BENCH_SCRIPTS)))
BENCH_RUN := $(patsubst %,$(BUILD)/bench/%,$(filter-out $(BENCH_SCRIPTS),$(BENCH_WANTED)))
bench bench-baseline:
	@tests/deps.sh build demo test $(filter page sites regions,$(BENCH_WANTED))
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs library $(BENCH_RUN) $(TOOL_BIN)
	@mkdir -p build/results
	@tests/bench/steadiness.py
	@tests/bench/run.sh $(BUILD) $(BENCH_WANTED)
	@/usr/bin/python3 tests/bench/collect.py build/results --baseline tests/bench/baseline.json --only $(BENCH_WANTED) \
	  $(if $(filter %-baseline,$@)$(filter write,$(BASELINE)),--write; verdict=$$?; tests/bench/results_page.py && exit $$verdict)

results:
	@tests/bench/results_page.py

.PHONY: bench-goals
bench-goals:
	@tests/deps.sh build test
	@failed=; for gate in $(or $(ONLY),$$(tests/bench/gates.py list)); do \
	  tests/bench/gates.py run "$$gate" --build $(BUILD) || failed=1; done; [ -z "$$failed" ]

.PHONY: bench-starts
bench-starts:
	@tests/deps.sh build demo test cluster
	@$(MAKE) --no-print-directory -j$$(nproc) IMAGE_TAG=test images
	@TEST_SECONDS=3600 tests/cluster/run.py --build $(BUILD) tests/cluster/bench/starts.py && \
	  grep -h '^\(pytorch\|jax\) ' $(BUILD)/log/cluster/starts.log

bench-operator:
	@tests/deps.sh build test cluster
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs
	@/usr/bin/python3 tests/cluster/bench/run_operator.py --build $(BUILD) $(if $(YARDSTICK),--yardstick)
	@/usr/bin/python3 tests/cluster/bench/run_nodes.py --build $(BUILD)

experiment experiment-long:
	@tests/deps.sh build demo test vision
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs library
	@/usr/bin/python3 tests/experiment/experiment.py --build $(BUILD) --plan $(if $(filter %-long,$@),long --resume,quick)

experiment-guard:
	@tests/deps.sh build test
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs
	@/usr/bin/python3 tests/experiment/guard.py --build $(BUILD) --only "$(ROWS)"

# Helm is one of the tools of the test cluster; any other of version 3 does too.
HELM ?= $(shell tests/cluster/build_tools.sh --where)/helm
CHART_CRD := helm/diloco/files/decoupleddilocojobs.yaml
manifests: $(BUILD)/tools/spec
	$(BUILD)/tools/spec crd > crds/decoupleddilocojobs.yaml
	$(BUILD)/tools/spec reference > docs/job-reference.md
	cp crds/decoupleddilocojobs.yaml $(CHART_CRD)
	helm/boards.py
	@if command -v $(HELM) > /dev/null; then \
	  $(HELM) template diloco helm/diloco --namespace diloco-system --kube-version 1.36.0 --set plainManifests=true \
	    > $(BUILD)/install.yaml && mv $(BUILD)/install.yaml helm/install.yaml; \
	else \
	  echo "manifests: no Helm here, so only the custom resource is renewed in helm/install.yaml; HELM=PATH names one"; \
	  helm/install_crd.py; \
	fi

IMAGE_PREFIX ?= localhost
IMAGE_TAG ?= dev
images: programs library $(AGENT)
	@release/images/build_oci.py --build $(BUILD) --prefix $(IMAGE_PREFIX) --tag $(IMAGE_TAG)

# The programs in the images are those of the address sanitizer's variant, unless SAN says otherwise.
CLUSTER_SAN := $(or $(SAN),address)
test-cluster:
	@tests/deps.sh build demo test cluster
	@$(MAKE) --no-print-directory -j$$(nproc) SAN=$(CLUSTER_SAN) IMAGE_TAG=test images build/san-$(CLUSTER_SAN)/tools/kube_api
	@tests/cluster/run.py --build build/san-$(CLUSTER_SAN) $(if $(ONLY),$(call chosen,$(wildcard tests/cluster/test_*.py)))

.PHONY: soak-cluster test-cluster-long test-walkthroughs
test-walkthroughs:
	@tests/deps.sh build demo test cluster
	@$(MAKE) --no-print-directory -j$$(nproc) IMAGE_TAG=test images
	@TEST_SECONDS=3600 tests/cluster/run.py --build $(BUILD) tests/cluster/long_walkthroughs.py

test-cluster-long:
	@tests/deps.sh build demo test cluster push registry
	@tests/cluster/build_tools.sh --addons
	@tests/cluster/build_tools.sh --autoscalers
	@tests/cluster/build_tools.sh --volcano
	@$(MAKE) --no-print-directory -j$$(nproc) IMAGE_TAG=test images
	@$(MAKE) --no-print-directory release-images
	@TEST_SECONDS=3600 tests/cluster/run.py --build $(BUILD) tests/cluster/long_*.py

soak-cluster:
	@tests/deps.sh build demo test cluster
	@$(MAKE) --no-print-directory -j$$(nproc) IMAGE_TAG=test images
	@TEST_SECONDS=$$((1800 + 360 * $(or $(DISRUPTIONS),50))) tests/cluster/run.py --build $(BUILD) tests/cluster/soak.py

demo-cluster:
	@tests/deps.sh build demo cluster
	+@release/build_briefly.sh images
	@tests/cluster/demo.py --build $(BUILD)

docs: programs
	@docs/site/build.sh $(BUILD)

pictures:
	@tests/deps.sh build demo page sites
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs
	@docs/site/pictures.py --build $(BUILD) $(if $(RUN),--run "$(RUN)")

test-upgrade: all
ifeq ($(OLD),)
	@tests/deps.sh build test $(if $(filter cluster,$(or $(ONLY),cluster)),demo cluster)
	@tests/compat/upgrade.sh $(BUILD) $(ONLY)
else
	@release/test_upgrade.py "$(OLD)" $(BUILD)/bin
endif

include release/release.mk
include tests/gpu/gpu.mk

clean:
	rm -rf build
