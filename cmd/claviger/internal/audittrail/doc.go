// Package audittrail reads a policy's audit trail, grants access to it, and checks saved lines against the transparency log.
// 'claviger audit', 'claviger api' and the console use it.
//
// A reader turns the replicated trail and each node's refusals into lines, and passes them through a filter to a printer. Whatever
// it cannot show becomes a line too, a gap. It saves its cursor only after the output, so a line can repeat but is never skipped.
// A [Trail] returns the same lines as values.
//
// The files period*.go make the report on a period. They fold the policy's statements into an interval for each build, assign each
// key release to one, and turn whatever is missing into a gap with the widest range that it can have.
package audittrail
