// Uses every call of Extism's kit for C. It is built as a library, and with COMMAND as a command.
#define EXTISM_IMPLEMENTATION
#define EXTISM_USE_LIBC
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "extism-pdk.h"

static char text[4096];
#define OUTPUT(...) (snprintf(text, sizeof text, __VA_ARGS__), extism_output_buf_from_sz(text))

static const char *input(void) { return extism_load_input_sz_dup(NULL); }
static const char *text_of(ExtismHandle block) { return block ? extism_load_sz_dup(block, NULL) : ""; }

void EXTISM_EXPORTED_FUNCTION(echo) {
  size_t size = 0;
  const void *data = extism_load_input_dup(&size);
  extism_output_buf(data, size);
}

#ifdef COMMAND
int main(void) {
  if (strcmp(input(), "exit") == 0) return 3;
  echo();
}
#else
void EXTISM_EXPORTED_FUNCTION(memory_calls) {
  char first[64] = "", second[64] = "", third[64] = "", fourth[64] = "";
  const size_t size = extism_input_length();
  const ExtismHandle block = extism_alloc(size + 1);
  int done = extism_load_input(0, first, size);
  done += extism_load_input_sz(0, second, size + 1);
  done += extism_store_to_handle(block, 1, first, size);
  done += extism_load_from_handle(block, 1, third, size);
  done += extism_load_sz(block, 1, fourth, size + 1);
  done += extism_store_to_handle(block, 2, first, size); // too long
  const char *copy = extism_load_dup(block, NULL);
  extism_free(block);
  snprintf(text, sizeof text, "%d %s %s %s %s %.*s %d", done, first, second, third, fourth, (int)size, copy + 1, (int)extism_length(block));
  extism_output_handle(extism_alloc_buf_from_sz(text));
}

void EXTISM_EXPORTED_FUNCTION(part_of_block) { extism_output_set_from_handle(extism_alloc_buf("abcdef", 6), 2, 3); }

void EXTISM_EXPORTED_FUNCTION(config) {
  OUTPUT("%s, %s", text_of(extism_config_get_buf_from_sz(input())), text_of(extism_config_get_buf("TOKEN", 5)));
}

void EXTISM_EXPORTED_FUNCTION(vars) {
  extism_var_set_buf("a", 1, extism_alloc_buf_from_sz("old"));
  extism_var_set_buf_from_sz("a", extism_alloc_buf_from_sz(input()));
  const char *first = text_of(extism_var_get_buf("a", 1));
  extism_var_set_buf("a", 1, 0);
  OUTPUT("%s, %s", first, text_of(extism_var_get_buf_from_sz("a")));
}

void EXTISM_EXPORTED_FUNCTION(many_vars) {
  for (int i = 0; i < 5000; i++) extism_var_set_buf("a", 1, extism_alloc(4096));
  OUTPUT("%d", (int)extism_length(extism_var_get_buf("a", 1)));
}

void EXTISM_EXPORTED_FUNCTION(logs) {
  for (ExtismLog level = ExtismLogDebug; level < ExtismLogError; level++) extism_log_sz(input(), level);
  extism_log("last", 4, ExtismLogError);
}

void EXTISM_EXPORTED_FUNCTION(trace) { extism_log_sz("fine", ExtismLogTrace); }

void EXTISM_EXPORTED_FUNCTION(http) {
  const char *method = input();
  char *body = strchr(method, ' ');
  *body++ = 0;
  snprintf(text, sizeof text, "{\"url\": \"https://127.0.0.1/\", \"method\": \"%s\", \"header\": {\"A\": \"b\"}}", method);
  const char *answer = text_of(extism_http_request(extism_alloc_buf_from_sz(text), *body ? extism_alloc_buf_from_sz(body) : 0));
  OUTPUT("%d %s %s", extism_http_status_code(), answer, text_of(extism_http_headers()));
}

int32_t EXTISM_EXPORTED_FUNCTION(fail) {
  extism_error_set(extism_alloc_buf_from_sz("first"));
  extism_error_set_buf("second", 6);
  extism_error_set_buf_from_sz(input());
  return 1;
}

void EXTISM_EXPORTED_FUNCTION(crash) { abort(); }
#endif
