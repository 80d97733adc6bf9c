// Package engine, for Claviger's own daemons, runs confidential functions written in JavaScript: one bundle, one WebAssembly sandbox per call, no
// keys and no network. It is QuickJS-NG compiled to WebAssembly under wazero, instrumented by package meter, with a host
// interface of our own instead of WASI's. With the build tag aot, that module runs as Go code: see [Engine.Translated].
//
// A bundle is loaded once per deployment: Load evaluates it with host calls off and takes a snapshot of linear memory and
// globals. Every Call starts from a copy of that snapshot, in an instance that one call uses and that is made equal to
// the snapshot before the next: nothing stays between calls, warm or cold, and programs never share an instance.
//
//	e, err := engine.New(ctx, engine.Config{Mode: engine.Compiler})
//	p, err := e.Load(ctx, engine.Bundle{Code: source})
//	res, err := p.Call(ctx, "greet", []byte(`["Ada"]`), host)
//
// A bundle may also be a WebAssembly module with Extism's interface; docs/how-to/webassembly.md describes it. Modules share the operations,
// limits and scheduling of scripts. Their code is in the files module*.go. Python is one such module, which all its projects share:
// see python.go, and deploy/python for its side.
//
// # Exports
//
// An ES module's exported functions (and those of an object exported as default), or the functions of the global
// cclexports, however it is declared: the shape of a Conclave Functions project built with webpack's output.library.
// Results and arguments are JSON. A function may be async; what its promise becomes is the result.
//
// # What a function finds
//
//   - ECMAScript as QuickJS-NG has it, with atob, btoa, queueMicrotask, DOMException and performance. What it computes is
//     compared with Node and with the tests of the standard; testdata/node/differences.txt and testdata/test262/reasons.txt list what
//     is left, with reasons. Package pattern has newer regular expressions, package locale what methods do with a locale.
//   - console: bounded lines in Result.Logs.
//   - kv.get(key, "text"|"json"|"bytes"), kv.put(key, string or bytes), kv.delete(key), kv.list(prefix, {limit, cursor}), all
//     returning promises. A missing key is null; keys are strings of 1 to 1024 bytes; values up to 1 MiB. A list has all
//     keys in ascending order, or up to limit; it goes on behind cursor, the last key that the caller has.
//   - kv.update(key, f), kv.increment(key, by), kv.put with {ifAbsent}, {ttl} or {expires} ([Expirer]), kv.list({prefix, limit,
//     cursor, values}): pages, and an asynchronous iterator over all entries.
//   - crypto.getProjectKey(): synchronous, Base64 text, as Conclave Functions had it; getProjectKey("raw") is bytes. With a Host
//     that is a CodeKeeper also crypto.getCodeKey() and kv.release(hash, prefix). With a Host that has KeyVersions also
//     crypto.getProjectKeyAt(version) and crypto.newestKeyVersion().
//   - crypto.getRandomValues, crypto.randomUUID, Math.random: from the host's generator.
//   - crypto.subtle (package webcrypto): inputs up to 8 MiB.
//   - TextEncoder, TextDecoder for the encodings of the WHATWG's standard, up to 16 MiB at a time, structuredClone.
//   - setTimeout, setInterval on a virtual clock: when nothing else is left to run, and no request is under way, the clock jumps
//     to the next timer.
//   - fetch with a Host that is a Fetcher, Headers, Request, Response, FormData, Blob, File; URL, URLSearchParams (package
//     weburl); events, signals and streams. They are built when a bundle names them, or on first use.
//   - Date and performance stand still between host calls.
//
// An import statement fails: a bundle is one file. While a bundle is evaluated, kv, fetch and the project's keys throw and Date stands
// at the epoch. Timers that it leaves run in calls that wait as long. If it draws random numbers meanwhile, the snapshot is that of the compiled bundle, and each call evaluates it:
// keys and seeds are never the same in two calls.
//
// A result is JSON. What JSON.stringify makes {} of has a form of its own (prelude/json.js), or is an error.
//
// # What a caller is told
//
// An exception has its stack, whose frames name line and column of the bundle ([Place]). The log has the lines of failed
// calls too; a line that was cut says so, and so does a last one when others were dropped. Work that a function began and did
// not await goes on after it has returned, until it waits for a timer; a promise that was rejected and that nobody awaited
// is in the log, and so are requests that had not ended.
//
// # Limits
//
// Time: instrumented code asks the host some times a millisecond, so `for(;;){}` ends at the deadline and never keeps
// Go's scheduler or collector waiting. Host functions that work longer do the same. While a call waits for a processor, or for
// memory that other calls have, its time stands still, up to twice its limit. Memory: growth of linear memory is refused at the limit and the script gets an
// "out of memory" exception. Stack: QuickJS throws a RangeError at 768 KiB of its 1 MiB stack, some 2000 calls deep; recursion
// that it does not check (its JSON parser, parts of its compiler) meets a guard that stops the call before the stack
// reaches other data, or a limit of nesting. After any trap the instance is thrown away. What a bundle leaves in memory when
// it is evaluated is bounded by Limits.Snapshot, and instances by a Budget. Everything that crosses the boundary is
// bounded by Limits.
//
// # Who computes
//
// No more calls compute at once than there are processors. Calls that have taken less than 2 ms are short, unless their program has lately
// wanted half of a processor. Short calls go first, and have a spare processor. Long calls borrow it when no other program has made a short
// call for 20 ms, so one busy program can use all processors. A borrower polls the network every 0.3 ms, and gives the processor
// back at its next refuel. Among long calls, the program that wants least goes first.
// After 20 ms without any long call one of them gets 5 ms, however many short ones wait.
// Calls that take much memory, or recurse deeply, wait for each other ([Config.Large]). Others find room beside them in the [Budget].
//
// # The host primitive
//
// The prelude receives one function object, made from an import that meter puts into the function table; no file
// descriptor, no global and no frame of a stack leads to it. A script that tricks the prelude into handing it over gains nothing: each
// operation checks its arguments in Go, is charged to the call, and is what kv and crypto offer already, for the script's
// own project. What separates tenants is the sandbox and the snapshot, not JavaScript.
package engine
