// Package vaulttest starts a real Vault cluster for comparisons, and has a small client of Vault's API.
package vaulttest
