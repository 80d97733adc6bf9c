// Package engine is not part of the supported API, and can change in any release.
//
// It runs confidential functions written in JavaScript. Each call runs one
// bundle in its own WebAssembly sandbox, which has no direct access to keys or to the network. The JavaScript engine is
// QuickJS-NG, compiled to WebAssembly, instrumented by package meter, and run by wazero. It uses our own host interface
// instead of WASI's. With the build tag aot, the same module runs as Go code: see [Engine.Translated].
//
// A bundle is loaded once per deployment. Load evaluates it with host calls disabled, and takes a snapshot of linear
// memory and globals. Every Call starts from a copy of that snapshot. An instance serves one call at a time, and is
// reset to the snapshot before the next one. No state survives between calls, whether the instance is new or reused,
// and programs never share an instance.
//
//	e, err := engine.New(ctx, engine.Config{Mode: engine.Compiler})
//	p, err := e.Load(ctx, engine.Bundle{Code: source})
//	res, err := p.Call(ctx, "greet", []byte(`["Ada"]`), host)
//
// A bundle may also be a WebAssembly module with Extism's interface, as docs/how-to/webassembly.md describes. Modules
// have the same operations, limits and scheduling as scripts, and are implemented in the files module*.go. The Python
// interpreter is such a module, and all Python projects share it: see python.go, and deploy/python for the Python side.
//
// # Exports
//
// A bundle's callable functions are the exported functions of an ES module, including those of an object that is its
// default export. Alternatively they are the functions of the global cclexports, however that is declared. This is the
// form of a Conclave Functions project that was built with webpack's output.library. Arguments and results are JSON. A
// function may be async, in which case the result is the value of its promise.
//
// # APIs available to a function
//
//   - ECMAScript as QuickJS-NG implements it, with atob, btoa, queueMicrotask, DOMException and performance. Tests
//     compare its results with Node and with the standard's test suite. The known deviations and their reasons are in
//     testdata/node/differences.txt and testdata/test262/reasons.txt. Package pattern adds newer regular expression
//     syntax, and package locale implements the locale-aware methods.
//   - console, whose output is bounded and returned in Result.Logs.
//   - kv.get(key, "text"|"json"|"bytes"), kv.put(key, string or bytes), kv.delete(key) and
//     kv.list(prefix, {limit, cursor}), which all return promises. A missing key yields null. Keys are strings of 1 to
//     1024 bytes, and values have up to 1 MiB. A list returns keys in ascending order, either all of them or up to
//     limit. It continues after cursor, which is the last key that the caller has received.
//   - kv.update(key, f), kv.increment(key, by), and kv.put with {ifAbsent}, {ttl} or {expires} ([Expirer]).
//     kv.list({prefix, limit, cursor, values}) provides pages, and an asynchronous iterator over all entries.
//   - crypto.getProjectKey(), which is synchronous and returns Base64 text, as in Conclave Functions.
//     getProjectKey("raw") returns bytes. A Host that implements CodeKeeper adds crypto.getCodeKey() and
//     kv.release(hash, prefix). A Host that implements KeyVersions adds crypto.getProjectKeyAt(version) and
//     crypto.newestKeyVersion().
//   - crypto.getRandomValues, crypto.randomUUID and Math.random, which use the host's random number generator.
//   - crypto.subtle (package webcrypto), for inputs of up to 8 MiB.
//   - TextEncoder, and TextDecoder for the encodings of the WHATWG Encoding Standard, for up to 16 MiB at a time.
//   - structuredClone.
//   - setTimeout and setInterval, on a virtual clock. When nothing else is left to run and no request is in flight,
//     the clock jumps to the next timer.
//   - fetch, if the Host implements Fetcher; Headers, Request, Response, FormData, Blob and File; URL and
//     URLSearchParams (package weburl); events, signals and streams. These are built during the load if the bundle
//     mentions them, and otherwise on first use.
//   - Date and performance, which advance only at host calls.
//
// An import statement fails, because a bundle is a single file. While a bundle is being evaluated, kv, fetch and the
// project's keys throw exceptions, and Date reports the epoch. Timers that the evaluation leaves behind fire in calls
// that wait long enough. If the evaluation draws random numbers, the snapshot holds only the compiled bundle, and each
// call evaluates it again. That way, two calls never share generated keys or seeds.
//
// A result is JSON. A value that JSON.stringify would reduce to {} either has a special encoding (prelude/json.js) or
// causes an error.
//
// # Errors and logs
//
// An exception includes its stack, whose frames give the line and column in the bundle ([Place]). The log is returned
// for failed calls too. A truncated line is marked, and a final line reports any lines that were dropped. Asynchronous
// work that a function started and did not await continues after the function returns, until it waits for a timer. The
// log also reports unhandled promise rejections and unfinished requests.
//
// # Limits
//
// Time: instrumented code calls the host several times per millisecond, so `for(;;){}` ends at the deadline and never
// blocks Go's scheduler or garbage collector. Long-running host functions check the deadline and yield in the same way.
// Time that a call spends waiting for a processor or for memory does not count, for up to twice its time limit.
//
// Memory: growth of linear memory beyond the limit is refused, and the script gets an "out of memory" exception. Where
// QuickJS cannot recover from that, as in its compilers, the call ends with ErrMemory (see internal/jsmodule).
// Limits.Snapshot bounds what a bundle leaves in memory after its evaluation, and a Budget bounds the instances.
//
// Stack: QuickJS throws a RangeError when 768 KiB of its 1 MiB stack are used, at a depth of about 2000 calls. It does
// not check all recursion, for example in its JSON parser and in parts of its compiler. Such recursion is stopped by a
// limit on the call depth, or by a guard before the stack reaches other data. After any trap, the instance is discarded.
//
// Limits also bounds all data that enters or leaves the sandbox.
//
// # Scheduling
//
// No more calls run at once than there are processors. A call is short while it has used less than 2 ms, unless its
// program has recently demanded half of a processor. Short calls have priority, and one spare processor is reserved for
// them. A long call may borrow it when no other program has made a short call for 20 ms, so a single busy program can
// use all processors. The borrower polls the network every 0.3 ms. Once the processor is needed, the borrower returns
// it at its next refuel, which is the regular call of the host described under Limits. Among long calls, the program
// with the lowest demand goes first. If no long call has run for 20 ms, one of them gets 5 ms, however many short calls
// are waiting.
//
// Calls that need much memory or recurse deeply queue for a limited number of slots ([Config.Large]). Other calls run
// alongside them, with memory from the [Budget].
//
// # The host primitive
//
// The prelude is the JavaScript code that implements the APIs above. It reaches the host through a single function
// object, the host primitive, which is made from an import that package meter puts into the function table. No file
// descriptor, global or stack frame exposes it. A script that tricks the prelude into revealing it gains nothing. Each
// operation checks its arguments in Go, is charged to the call, and only does what kv and crypto already offer for the
// script's own project. Tenants are isolated by the sandbox and the snapshot, not by JavaScript.
package engine
