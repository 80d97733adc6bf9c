// Most programs should use package attest instead, which takes these steps for every kind of evidence.
package nitro
