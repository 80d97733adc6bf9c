package engine

import "encoding/base64"

// opWorker is an operation of the prelude's primitive; prelude/parts/worker.js has the same number.
const opWorker = 66

// worker converts the bodies of a worker, which JavaScript does slowly: Base64 to bytes, and bytes to Base64. Without an argument it
// answers with the size of the largest result.
func (c *hostCall) worker() value {
	switch arg := c.arg(1); {
	case arg == jsUndefined:
		return mkInt(int32(min(c.st.limits.Response, maxCodec)))
	case isText(arg):
		raw, err := base64.StdEncoding.AppendDecode(nil, c.text(1, maxCodec))
		if c.bad || err != nil {
			return c.refuse(refuseInvalid)
		}
		return c.give(raw)
	}
	raw := c.bytes(1, maxCodec)
	if c.bad {
		return c.refuse(refuseLarge)
	}
	return c.make(fnNewStringLen, base64.StdEncoding.AppendEncode(nil, raw))
}
