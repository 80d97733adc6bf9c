// Package pattern, for Claviger's own daemons, writes regular expressions of ECMAScript 2025 with the means of 2023, which the JavaScript engine compiles:
// modifiers, (?i:…), names that several alternatives share, and the sets of the flag v. Captures keep their numbers and names.
//
//	text, err := pattern.Translate([]byte(`^(?i:bearer) `), pattern.Flags{}) // ^(?:[Bb][Ee][Aa][Rr][Ee][Rr])
package pattern
