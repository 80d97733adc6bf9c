// Package inprocess runs 'claviger agent' inside a test. It is for tests outside the folder cmd, which cannot import the agent's own
// packages. No program links it, and it is no part of the supported API.
package inprocess
