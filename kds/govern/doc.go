// Package govern parses and checks policies that people can change. A policy is a document that specifies which code
// gets keys. Its approvers change it with signed statements. A key that is bound to a policy is the same for every
// build that the approvers allow.
//
// People write a [Document]. A [Statement] is one step in the life of a policy. Approvers read its text, and sign it
// with 'ssh-keygen -Y sign'. Each statement contains the hash of the previous statement. The hash of the first
// statement is the policy's permanent id. This package parses statements and verifies their signatures. Package
// kds/state stores the policies, and decides whether a statement is carried out.
package govern
