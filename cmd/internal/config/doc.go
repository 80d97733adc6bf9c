// Package config reads the project's YAML files strictly, so that a file means what it appears to mean. It refuses unknown
// and duplicate keys, anchors, aliases, merges, tags, directives, further documents, and files over the size limit.
//
// A configuration that the host supplies sets addresses, paths and log levels. Nothing in it can extend what is trusted.
package config
