# Targets that install and package the project. Included by the top-level Makefile.

.PHONY: stage-wheel test-install

release: all $(AGENT)
	@release/build.sh $(BUILD)

wheel:
	@tests/deps.sh build wheel
	@release/wheel.sh $(BUILD)/wheel

# For release/hatch_build.py.
stage-wheel: $(PROGRAMS) $(BUILD)/lib/libdiloco.so
	$(Q)install -s -D -t "$(or $(STAGE),$(error STAGE=FOLDER is missing))/bin" $(PROGRAMS)
	$(Q)install -s -t "$(STAGE)" $(BUILD)/lib/libdiloco.so

test-install: wheel
	@tests/deps.sh demo test install
	@release/test_install.sh $(BUILD)/wheel/diloco-*.whl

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
	sed -i "s/@VERSION@/$$(cut -s -d '"' -f 2 common/version.h)/; s|@LLHTTP_LIBS@|$(LLHTTP_LIBS)|" \
	  $(INSTALL_ROOT)/lib/pkgconfig/diloco.pc
	install -D -m 644 release/completion.bash $(INSTALL_ROOT)/share/bash-completion/completions/diloco
	ln -sf diloco $(INSTALL_ROOT)/share/bash-completion/completions/kubectl-diloco
	@[ -n "$(DESTDIR)" ] || ldconfig 2> /dev/null || true # So that programs find libdiloco.so at once.
