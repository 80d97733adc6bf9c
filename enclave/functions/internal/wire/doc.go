// Package wire has the messages between callers, owners and function hosts: their types, encodings, limits and errors.
//
// Packages client and functions export many of these types as aliases. A new exported method of such a type is a public promise, so
// helpers for them are functions.
package wire
