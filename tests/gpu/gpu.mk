# The GPU tests and benchmarks (tests/gpu/README.md). PYTHON names a Python whose PyTorch fits the machine's driver.
.PHONY: test-gpu bench-gpu gpu-kit
ON_GPU = python=$(or $(PYTHON),$$(tests/pytorch.sh)) && PATH="$(CURDIR)/$(BUILD)/bin:$$PATH" \
  PYTHONPATH="$(CURDIR)/worker/python$${PYTHONPATH:+:$$PYTHONPATH}" "$$python"

test-gpu: programs library
	@set -f; $(ON_GPU) tests/gpu/run.py --out build/results/gpu $(ONLY)

bench-gpu: programs library
	@$(ON_GPU) tests/gpu/measure.py --out build/results/gpu $(ONLY)

gpu-kit:
	@tests/deps.sh build kit
	@$(MAKE) -s --no-print-directory -j$$(nproc) programs library
	@tests/gpu/kit.sh $(BUILD)
