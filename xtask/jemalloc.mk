# Read before jemalloc's own makefile, through MAKEFILES in .cargo/config.toml.
#
# jemalloc compiles each source three times: to list its symbols, for a static library, and for a position-independent one.
# Only the last is linked, so only the last is optimized.
ifeq ($(CARGO_PKG_NAME),tikv-jemalloc-sys)
%.o: CFLAGS += -O0
%.pic.o: CFLAGS += -O3
endif
