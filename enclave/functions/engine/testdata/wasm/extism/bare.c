// Calls Extism's functions and WASI without a kit. It is built as a library, and with COMMAND as a command.
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <wasi/api.h>

#define IMPORT(name) __attribute__((import_module("extism:host/env"), import_name(#name))) host_##name
#define EXPORT(name) __attribute__((export_name(#name))) name(void)

uint64_t IMPORT(alloc)(uint64_t);
uint64_t IMPORT(length)(uint64_t);
uint64_t IMPORT(input_length)(void);
uint64_t IMPORT(input_offset)(void);
uint64_t IMPORT(config_get)(uint64_t);
uint64_t IMPORT(var_get)(uint64_t);
uint64_t IMPORT(input_load_u64)(uint64_t);
uint32_t IMPORT(load_u8)(uint64_t);
void IMPORT(free)(uint64_t);
void IMPORT(store_u8)(uint64_t, uint32_t);
void IMPORT(output_set)(uint64_t, uint64_t);
void IMPORT(var_set)(uint64_t, uint64_t);
void IMPORT(log_info)(uint64_t);

static uint64_t block_of(const char *text) {
  const uint64_t block = host_alloc(strlen(text));
  for (size_t i = 0; text[i]; i++) host_store_u8(block + i, text[i]);
  return block;
}

static void output(int first, int second) {
  char text[32];
  const int size = snprintf(text, sizeof text, "%d %d", first, second);
  host_output_set(block_of(text), size);
}

#ifdef COMMAND
int main(void) {
  output(host_input_length(), 0);
  return host_input_length() == 4 && host_load_u8(host_input_offset()) == 'e' ? 3 : 0; // "exit"
}
#else
void EXPORT(freed_by_config_get) {
  const uint64_t name = block_of("TOKEN"), value = host_config_get(name);
  output(host_length(name), host_length(value));
}

void EXPORT(freed_by_var_get) {
  const uint64_t name = block_of("a");
  host_var_get(name);
  output(host_length(name), 0);
}

void EXPORT(freed_by_var_set) {
  const uint64_t name = block_of("a"), value = block_of("b");
  host_var_set(name, value);
  output(host_length(name), host_length(value));
}

void EXPORT(freed_by_log) {
  const uint64_t line = block_of("line");
  host_log_info(line);
  output(host_length(line), 0);
}

void EXPORT(freed_twice) {
  const uint64_t first = block_of("first");
  host_free(first);
  const uint64_t second = block_of("second");
  host_free(first);
  output(host_length(second), 0);
}

void EXPORT(freed_input) {
  host_free(host_input_offset());
  output(host_input_length(), 0);
}

void EXPORT(load_after_free) {
  const uint64_t block = block_of("a");
  host_free(block);
  output(host_load_u8(block), 0);
}

void EXPORT(load_behind_block) { output(host_load_u8(block_of("a") + 1), 0); }
void EXPORT(load_behind_input) { output(host_input_load_u64(host_input_length()), 0); }
void EXPORT(binary) { host_output_set(block_of("\xff"), 1); }
int32_t EXPORT(status) { return 7; }

void EXPORT(state) {
  static int calls;
  output(++calls, host_length(host_var_get(block_of("a"))));
  host_var_set(block_of("a"), block_of("b"));
}

void EXPORT(unknown_clock) {
  __wasi_timestamp_t time;
  output(__wasi_clock_time_get(9, 0, &time), __wasi_clock_res_get(9, &time));
}

void EXPORT(known_clocks) {
  __wasi_timestamp_t time;
  output(__wasi_clock_time_get(0, 0, &time), __wasi_clock_res_get(1, &time));
}

void EXPORT(no_descriptor) { output(__wasi_fd_advise(9, 0, 0, 0), __wasi_fd_fdstat_set_flags(9, 0)); }
void EXPORT(no_file) { output(__wasi_fd_sync(9), __wasi_fd_filestat_set_size(9, 0)); }

void EXPORT(no_directory) {
  uint8_t target[8];
  __wasi_size_t size;
  output(__wasi_path_readlink(9, "a", target, sizeof target, &size), __wasi_path_create_directory(9, "a"));
}

void EXPORT(closed_output) {
  const __wasi_ciovec_t line = {(const uint8_t *)"line\n", 5};
  __wasi_size_t size;
  const int closed = __wasi_fd_close(1);
  output(closed, __wasi_fd_write(1, &line, 1, &size));
}

void EXPORT(open_file) { output(fopen("a", "r") != NULL, getchar()); }
#endif
