// The entry points of the interpreter, and the module _claviger, through which Python calls the function host.
// Package claviger in lib has everything else.
#include <Python.h>

// Texts and bytes cross in blocks of the host's memory. Block 0 stands for none, and -1 for a refusal.
typedef int64_t block;

#define IMPORT(module, name) __attribute__((import_module("extism:host/" module), import_name(#name))) host_##name
#define EXPORT(name) __attribute__((export_name(#name))) name

block IMPORT("env", input_offset)(void);
int64_t IMPORT("env", length)(block);
void IMPORT("env", free)(block);
void IMPORT("env", output_set)(block, int64_t);
block IMPORT("user", block_from)(int64_t, int64_t);
int64_t IMPORT("user", block_to)(block, int64_t);
block IMPORT("user", last_error)(void);

// The functions of _claviger, as X(name, parameters, result). B is bytes, a str or None; I is an int.
#define USER_FUNCTIONS(X)                                                                                  \
  X(function_name, , B) X(throw, BBB, I) X(ignore_random, I, I) X(caller, , B) X(schedule, , B)            \
  X(kv_get, B, B) X(kv_put, BB, I) X(kv_put_until, BBI, I) X(kv_delete, B, I) X(kv_list, BBI, B)           \
  X(kv_release, BB, I) X(project_key, , B) X(project_key_at, I, B) X(key_version, , I) X(code_key, , B)    \
  X(fetch_start, BB, I) X(fetch_read, I, I) X(fetch_cancel, I, I) X(fetch_wait, I, I) X(fetch_result, , B) \
  X(secret_names, , B)
#define LOG_FUNCTIONS(X) X(log_debug, B, I) X(log_info, B, I) X(log_warn, B, I) X(log_error, B, I)

#define PARAMETERS_ void
#define PARAMETERS_B block
#define PARAMETERS_I int64_t
#define PARAMETERS_BB block, block
#define PARAMETERS_BBB block, block, block
#define PARAMETERS_BBI block, block, int64_t
#define ARGUMENTS_
#define ARGUMENTS_B a[0]
#define ARGUMENTS_I a[0]
#define ARGUMENTS_BB a[0], a[1]
#define ARGUMENTS_BBB a[0], a[1], a[2]
#define ARGUMENTS_BBI a[0], a[1], a[2]

#define USER(name, in, out)                      \
  int64_t IMPORT("user", name)(PARAMETERS_##in); \
  static int64_t call_##name(int64_t *a) { return host_##name(ARGUMENTS_##in); }
#define LOG(name, in, out)         \
  void IMPORT("env", name)(block); \
  static int64_t call_##name(int64_t *a) { return host_##name(a[0]), 0; }
USER_FUNCTIONS(USER)
LOG_FUNCTIONS(LOG)
block IMPORT("env", config_get)(block);
static int64_t call_config_get(int64_t *a) { return host_config_get(a[0]); }

static PyObject *HostError;

// take moves a block into bytes.
static PyObject *take(block b) {
  if (b == 0) Py_RETURN_NONE;
  PyObject *bytes = PyBytes_FromStringAndSize(NULL, host_length(b));
  if (bytes != NULL) host_block_to(b, (uintptr_t)PyBytes_AS_STRING(bytes));
  host_free(b);
  return bytes;
}

static block give(const char *data, size_t size) { return host_block_from((uintptr_t)data, size); }

static PyObject *refusal(void) {
  PyObject *reason = take(host_last_error());
  if (reason != NULL) PyErr_Format(HostError, "%s", PyBytes_Check(reason) ? PyBytes_AS_STRING(reason) : "refused");
  Py_XDECREF(reason);
  return NULL;
}

// convert returns false with an exception.
static int convert(PyObject *argument, char type, int64_t *out) {
  const char *data;
  Py_ssize_t size;
  if (type == 'I') return PyArg_Parse(argument, "L", out);
  if (!PyArg_Parse(argument, "z#", &data, &size)) return 0;
  *out = data == NULL ? 0 : give(data, size);
  return *out >= 0 || refusal() != NULL;
}

static PyObject *call_host(int64_t (*call)(int64_t *), const char *in, const char *out, PyObject *args) {
  Py_ssize_t n = strlen(in), done = 0;
  if (PyTuple_GET_SIZE(args) != n) return PyErr_Format(PyExc_TypeError, "expected %zd arguments", n);
  int64_t a[3] = {0};
  while (done < n && convert(PyTuple_GET_ITEM(args, done), in[done], &a[done])) done++;
  PyObject *result = NULL;
  if (done == n) {
    int64_t answer = call(a);
    result = answer < 0 ? refusal() : *out == 'B' ? take(answer) : PyLong_FromLongLong(answer);
  }
  while (done-- > 0) {
    if (in[done] == 'B' && a[done] != 0) host_free(a[done]);
  }
  return result;
}

#define FUNCTIONS(X) USER_FUNCTIONS(X) LOG_FUNCTIONS(X) X(config_get, B, B)
#define WRAPPER(name, in, out) \
  static PyObject *py_##name(PyObject *self, PyObject *args) { return call_host(call_##name, #in, #out, args); }
#define METHOD(name, in, out) {#name, py_##name, METH_VARARGS},
FUNCTIONS(WRAPPER)

static PyObject *py_input(PyObject *self, PyObject *unused) { return take(host_input_offset()); }

static PyMethodDef methods[] = {FUNCTIONS(METHOD){"input", py_input, METH_NOARGS}, {NULL}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_claviger", .m_size = -1, .m_methods = methods};

static PyObject *init_module(void) {
  PyObject *module = PyModule_Create(&definition);
  HostError = PyErr_NewException("claviger.HostError", PyExc_OSError, NULL);
  if (module == NULL || PyModule_AddObjectRef(module, "HostError", HostError) < 0) return NULL;
  return module;
}

static PyObject *runtime;

// start runs in _initialize, after the constructors of the C library.
__attribute__((constructor)) static void start(void) {
  host_ignore_random(1); // the seed of hash() is the same in all calls
  PyPreConfig pre;
  PyPreConfig_InitIsolatedConfig(&pre);
  pre.utf8_mode = 1;
  PyStatus status = Py_PreInitialize(&pre);
  if (PyStatus_Exception(status)) Py_ExitStatusException(status);

  PyConfig config;
  PyConfig_InitIsolatedConfig(&config);
  config.site_import = config.write_bytecode = config.buffered_stdio = 0;
  config.module_search_paths_set = 1;
  PyImport_AppendInittab("_claviger", init_module);
  status = PyConfig_SetString(&config, &config.home, L"/");
  if (!PyStatus_Exception(status)) status = PyWideStringList_Append(&config.module_search_paths, L"/lib/python3.13");
  if (!PyStatus_Exception(status)) status = Py_InitializeFromConfig(&config);
  if (PyStatus_Exception(status)) Py_ExitStatusException(status);
  PyConfig_Clear(&config);
  host_ignore_random(0);

  if ((runtime = PyImport_ImportModule("claviger._runtime")) == NULL) {
    PyErr_Print();
    exit(1);
  }
}

// run calls a function of claviger._runtime, which returns the output, or None after it has thrown.
static int run(const char *function) {
  PyObject *output = PyObject_CallMethod(runtime, function, NULL);
  if (output == NULL) { // the heap or the stack has no room even to describe an exception
    const char *name = ((PyTypeObject *)PyErr_Occurred())->tp_name;
    host_throw(give(name, strlen(name)), 0, 0);
    return 1;
  }
  if (!PyBytes_Check(output)) return 1;
  host_output_set(give(PyBytes_AS_STRING(output), PyBytes_GET_SIZE(output)), PyBytes_GET_SIZE(output));
  Py_DECREF(output);
  return 0;
}

int EXPORT(claviger_load)(void) { return run("load"); }
int EXPORT(claviger_call)(void) { return run("call"); }
