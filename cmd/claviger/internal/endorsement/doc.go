// Package endorsement reads Google's signed endorsement of a firmware from a file, and works out the entries that allow a
// policy's builds on that firmware. Package gcefirmware verifies the signature.
package endorsement
