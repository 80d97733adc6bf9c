// Package admin plans and approves changes of policies. The commands, 'claviger policy apply' and the server of 'claviger api'
// are thin layers over it, so that each check exists once.
//
// Session.Plan turns a Change into a Plan: the exact statement, its hash and its effects. Session.Approve signs that statement.
// Code gives every error a stable name. See DESIGN.md.
package admin
