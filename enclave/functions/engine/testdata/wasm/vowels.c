// Counts vowels, with Extism's interface and the C library.
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#define IMPORT(name) __attribute__((import_module("extism:host/env"), import_name(#name))) extism_##name
uint64_t IMPORT(input_length)(void);
uint32_t IMPORT(input_load_u8)(uint64_t);
uint64_t IMPORT(alloc)(uint64_t);
void IMPORT(store_u8)(uint64_t, uint32_t);
void IMPORT(output_set)(uint64_t, uint64_t);

__attribute__((export_name("vowels"))) int32_t vowels(void) {
  int count = 0;
  for (uint64_t i = 0, n = extism_input_length(); i < n; i++) count += memchr("aeiou", extism_input_load_u8(i), 5) != NULL;
  char text[32];
  int n = snprintf(text, sizeof text, "{\"count\":%d}", count);
  uint64_t block = extism_alloc(n);
  for (int i = 0; i < n; i++) extism_store_u8(block + i, text[i]);
  extism_output_set(block, n);
  return 0;
}
