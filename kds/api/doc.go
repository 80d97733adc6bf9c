// Package api defines the requests and replies of the key derivation service. Package kds/client sends them:
//
//	key, reply, err := c.Key(ctx, api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Version: api.Version{Generation: 1, Counter: 1}})
//	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodePolicyDenied {
//		fmt.Println(p.Detail, p.Failures) // the required values, and the enclave's values
//	}
//
// Programs use these names:
//
//   - keys: [KeyRequest], [KeyReply], [PublicKeyRequest], [PublicKeyReply], [KeyStatement], [Version], [Receipt]
//   - verdicts on quotes: [AttestRequest], [Verdict], [KeySet], [ReportData], [Nonce]
//   - refusals: [Problem], [Code], [Failure]
//   - the cluster: [ID], [ParseID], [Cluster], [Member], [Manifest], [LogHead]
//   - policies that approvers can change: [Policy], [StatementRequest], [StatementReply], [UsageRequest], [Usage], [ListRequest], [PolicyList]
//   - registers, which detect rollbacks: [RegisterRequest], [RegisterReply], [RegisterCount]
//
// All other names belong to the messages that operators, nodes and the cluster sign. Claviger's own daemons and commands use them.
//
// The package uses no clock and no I/O. To verify a signature, it rebuilds the signed message from the fields, and never trusts the JSON
// around them.
//
// # How the API grows
//
// Apps are built once and run for years, and a cluster is updated one node after the other. So either side of a request may be the older one.
// [KnownRevision] counts the additions to the API. Each side sends its own revision in [RevisionHeader], and receives only the fields and
// codes that it understands:
//
//   - Replies. The node leaves out, at any depth, the fields that are newer than the client's revision. It uses only codes that
//     the client knows ([Problem.For]). A client that names no revision gets the API of the first release. Clients still accept
//     unknown fields ([DecodeOpen]).
//   - Requests. The client sends only fields that the node understands. It may leave out a newer field only if the field is marked as a hint.
//     Otherwise the client asks another node. If no node is new enough, the client reports that the cluster needs an update.
//   - Nodes refuse every unknown field. They also refuse a request whose [NeedsHeader] is above their revision, with [CodeNodeOutdated]. So a
//     node never ignores part of a request, which could make it derive a key for the wrong binding. That holds even if an older node has just
//     replaced a newer one, or if a third-party client forgets a header.
//
// Nodes refuse even unknown hints. Clients must know their node's revision anyway, because nodes of the first release refuse unknown fields.
// And this way, a mistake in a client cannot make a node ignore a required field.
//
// A signature covers a whole value. Signed bytes travel as they are, and are never encoded again. Code that signs fields of a reply must
// build them for the client's revision ([Reader]).
//
// To add a field, give it the tag since with the next revision, for example
//
//	Policy string `json:"policy,omitempty" since:"3"`      // nodes must understand it
//	Trace  string `json:"trace,omitempty" since:"3,hint"`  // left out for older nodes
//
// and raise KnownRevision, unless its current value is not released yet. A later field is left out while it is zero, so its zero value must
// mean the earlier behaviour. A new code gets a line in the table laterCodes. If certain values of an existing field need a later node, the
// request gets a method Since. Package internal/revision has the rules. A test compares all messages with the list of revision 1.
package api
