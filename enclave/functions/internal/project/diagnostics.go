package project

import (
	"bytes"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// isWorker reports whether code is a Cloudflare-style worker. Package bundle wraps every worker in calls of this global of the
// prelude, whose name survives minification. Other code that mentions the name only loses the logs in its replies.
func isWorker(code []byte) bool { return bytes.Contains(code, []byte("ClavigerWorker")) }

// forCaller returns the part of a reply that the caller may read. Workers are written for a platform on which only the owner
// sees logs and exceptions, so these often contain secrets.
func (d *deployed) forCaller(reply *wire.ReplyMessage) *wire.ReplyMessage {
	if !d.isWorker || d.store.project.pool.ShowWorkerLogs {
		return reply
	}
	return withoutDiagnostics(reply, "the worker has thrown an exception, or was called without an HTTP request; "+
		"its owner can read the cause with 'claviger fn logs', if the project has 'logs: owner'")
}

// withoutDiagnostics returns a copy of a reply without the log and the stack. The message replaces that of an exception.
func withoutDiagnostics(reply *wire.ReplyMessage, message string) *wire.ReplyMessage {
	stripped := *reply
	stripped.Logs = nil
	stripped.Truncated = false
	stripped.Stack = ""
	stripped.Name = ""
	if reply.Code == wire.CodeScript {
		stripped.Message = message
	}
	return &stripped
}
