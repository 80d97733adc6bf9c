package engine

import (
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/weburl"
)

// maxURL bounds a URL, and each value that is assigned to a part of one, in bytes.
const maxURL = 1 << 20

// urlParts returns the parts of u as one string with a line for each part, in the order that prelude/parts/url.js expects.
func (c *hostCall) urlParts(u *weburl.URL) value {
	parts := []string{
		u.String(), u.Origin(), u.Protocol(), u.Username(), u.Password(),
		u.Host(), u.Hostname(), u.Port(), u.Pathname(), u.Search(), u.Hash(),
	}
	return c.newValue(fnNewStringLen, []byte(strings.Join(parts, "\n")))
}

// parseURL implements opURL. The arguments are a URL and an optional base URL. It returns the parts of the result, or
// undefined if either URL is invalid.
func (c *hostCall) parseURL() value {
	input := c.textArg(1, maxURL)
	var base *weburl.URL
	if !c.badArgs && tagOf(c.arg(2)) != tagUndefined {
		text := c.textArg(2, maxURL)
		if c.badArgs {
			return c.refuse(refuseLarge)
		}
		var err error
		base, err = weburl.Parse(string(text), nil)
		if err != nil {
			return jsUndefined
		}
	}
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	u, err := weburl.Parse(string(input), base)
	if err != nil {
		return jsUndefined
	}
	return c.urlParts(u)
}

// urlSettable maps the index of a line in the result of urlParts to the part of the URL, for the parts that can be set.
var urlSettable = map[int32]weburl.Part{
	2:  weburl.Protocol,
	3:  weburl.Username,
	4:  weburl.Password,
	5:  weburl.Host,
	6:  weburl.Hostname,
	7:  weburl.Port,
	8:  weburl.Pathname,
	9:  weburl.Search,
	10: weburl.Hash,
}

// setURL implements opURLSet. The arguments are a URL, the index of a part, and the new value of that part. It returns the
// parts of the changed URL.
func (c *hostCall) setURL() value {
	href := c.textArg(1, 4*maxURL)
	part := c.intArg(2)
	text := c.textArg(3, maxURL)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	u, err := weburl.Parse(string(href), nil)
	if err != nil || urlSettable[part] == 0 {
		return c.refuse(refuseInvalid)
	}
	u.Set(urlSettable[part], string(text))
	return c.urlParts(u)
}
