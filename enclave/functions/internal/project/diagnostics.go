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
	stripped := *reply
	stripped.Logs = nil
	stripped.Truncated = false
	stripped.Stack = ""
	stripped.Name = ""
	if reply.Code == wire.CodeScript {
		stripped.Message = "the worker has thrown an exception, or was called without an HTTP request; " +
			"its owner can read the cause with 'claviger fn logs', if the project has 'logs: owner'"
	}
	return &stripped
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
