// Package weburl, for Claviger's own daemons, parses, changes and writes URLs as browsers do, by the URL Standard of the WHATWG (https://url.spec.whatwg.org).
// Go's net/url follows RFC 3986, which refuses or reads differently much of what scripts write. Time and memory are linear in
// the input.
//
//	base, err := weburl.Parse("https://example.org/a/c", nil)
//	u, err := weburl.Parse("../b?q", base)
//	u.Set(weburl.Search, "x=1")
//	u.String() // https://example.org/b?x=1
package weburl
