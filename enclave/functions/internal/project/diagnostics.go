package project

import (
	"bytes"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// isWorker reports whether code is a Cloudflare-style worker. Package bundle wraps every worker in calls of this global of the
// prelude, whose name survives minification. Other code that mentions the name only loses the logs in its replies.
func isWorker(code []byte) bool { return bytes.Contains(code, []byte("ClavigerWorker")) }

// isServerError reports whether reply is a worker's response with a status of 500 or more. Frameworks such as Hono turn every
// exception into one, so the call is treated as failed. resultOf in prelude/parts/worker.js fixes the order of the members.
func (d *deployed) isServerError(reply *wire.ReplyMessage) bool {
	return d.isWorker && bytes.HasPrefix(reply.Value, []byte(`{"worker":1,"status":5`))
}

// forCaller returns the part of a reply that the named caller may read. A log can quote secrets and other callers' data, so
// only the developer gets it. An exception's name and message remain, because they are how a function reports an error.
func (d *deployed) forCaller(name string, reply *wire.ReplyMessage) *wire.ReplyMessage {
	reply = d.withoutWorkerDiagnostics(reply)
	if name == wire.Developer || d.store.project.pool.ShowLogs {
		return reply
	}
	return withoutLogAndStack(reply)
}

func withoutLogAndStack(reply *wire.ReplyMessage) *wire.ReplyMessage {
	stripped := *reply
	stripped.Logs = nil
	stripped.Truncated = false
	stripped.Stack = ""
	return &stripped
}

// withoutWorkerDiagnostics removes the log and the whole exception from a worker's reply. Workers are written for a platform on
// which only the owner sees these, so even a message often contains secrets.
func (d *deployed) withoutWorkerDiagnostics(reply *wire.ReplyMessage) *wire.ReplyMessage {
	if !d.isWorker || d.store.project.pool.ShowLogs {
		return reply
	}
	stripped := withoutLogAndStack(reply)
	stripped.Name = ""
	if reply.Code == wire.CodeScript {
		stripped.Message = "the worker has thrown an exception, or was called without an HTTP request; " +
			"its owner can read the cause with 'claviger fn logs', if the project has 'logs: owner'"
	}
	return stripped
}

// withoutLoadDiagnostics returns a refusal without the log and the exception of stored code that has failed to load.
// That code may be a worker, and the caller has not been admitted yet.
func withoutLoadDiagnostics(refused *wire.CallError) *wire.CallError {
	if refused.Code == wire.CodeScript {
		return wire.Refuse(wire.CodeScript,
			"the deployed code throws an exception when it is loaded; its owner sees the cause when deploying it again")
	}
	return &wire.CallError{Code: refused.Code, Message: refused.Message, InForce: refused.InForce}
}
