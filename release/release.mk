# Targets that install and package the project. Included by the top-level Makefile.

.PHONY: stage-wheel release-tools release-files release-images push test-install

# The release build takes its compiler and libraries from release/packages.lock, and none from this machine.
PORTABLE := release/python.sh release/portable.py
# Released images are tagged with the version, which the chart expects, unless IMAGE_TAG is given.
RELEASE_TAG = $(if $(filter file,$(origin IMAGE_TAG)),$(shell grep -m 1 -Po '"\K[^"]+' common/version.h),$(IMAGE_TAG))

release-tools:
	@tests/deps.sh wheel release

release: release-tools
	@release/build.sh --test

release-files: release-tools
	@release/build.sh

wheel: release-tools
	@$(PORTABLE) wheels

release-images: release-tools
	@$(PORTABLE) images build/release-images "$(IMAGE_PREFIX)" "$(RELEASE_TAG)"

push: export PUSH_TAG = $(RELEASE_TAG)
push:
	@release/images/push.sh --check
	@tests/deps.sh wheel release push
	@release/images/push.sh build/push

# For release/hatch_build.py.
stage-wheel: $(PROGRAMS) $(BUILD)/lib/libdiloco.so
	$(Q)install -s -D -t "$(or $(STAGE),$(error STAGE=FOLDER is missing))/bin" $(PROGRAMS)
	$(Q)install -s -t "$(STAGE)" $(BUILD)/lib/libdiloco.so

test-install:
	@tests/deps.sh demo test install
	@tests/install/run.py $(ONLY)

INSTALL_ROOT = "$(DESTDIR)$(patsubst ~/%,$(HOME)/%,$(PREFIX))"
install: all
	install -D -m 755 -t $(INSTALL_ROOT)/bin $(PROGRAMS)
	install -m 755 worker/data/convert.py $(INSTALL_ROOT)/bin/diloco-convert
	ln -sf diloco $(INSTALL_ROOT)/bin/kubectl-diloco
	install -D -m 644 -t $(INSTALL_ROOT)/lib $(BUILD)/lib/libdiloco.a
	install -m 755 $(BUILD)/lib/libdiloco.so $(INSTALL_ROOT)/lib/libdiloco.so.0
	ln -sf libdiloco.so.0 $(INSTALL_ROOT)/lib/libdiloco.so
	install -D -m 644 -t $(INSTALL_ROOT)/include worker/link/diloco.h
	install -D -m 644 release/diloco.pc.in $(INSTALL_ROOT)/lib/pkgconfig/diloco.pc
	sed -i "s/@VERSION@/$$(grep -m 1 -Po '"\K[^"]+' common/version.h)/; s|@LLHTTP_LIBS@|$(LLHTTP_LIBS)|" \
	  $(INSTALL_ROOT)/lib/pkgconfig/diloco.pc
	install -D -m 644 release/completion.bash $(INSTALL_ROOT)/share/bash-completion/completions/diloco
	ln -sf diloco $(INSTALL_ROOT)/share/bash-completion/completions/kubectl-diloco
	@[ -n "$(DESTDIR)" ] || ldconfig 2> /dev/null || true # So that programs find libdiloco.so at once.
