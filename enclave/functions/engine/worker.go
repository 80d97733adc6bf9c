package engine

import "encoding/base64"

// opWorker is the number of the operation by which a script asks the host to convert a body. It must match the one in
// prelude/parts/worker.js.
const opWorker = 66

// convertWorkerBody implements opWorker. It converts the request and response bodies of a Cloudflare-style worker to
// and from Base64, which would be slow in JavaScript. It decodes a string argument, and encodes a byte array. Without
// an argument, it returns the maximum size of a result.
func (c *hostCall) convertWorkerBody() value {
	switch arg := c.arg(1); {
	case arg == jsUndefined:
		return mkInt(int32(min(c.st.limits.Response, maxCodec)))
	case isText(arg):
		raw, err := base64.StdEncoding.AppendDecode(nil, c.textArg(1, maxCodec))
		if c.badArgs || err != nil {
			return c.refuse(refuseInvalid)
		}
		return c.newBytes(raw)
	}
	raw := c.bytesArg(1, maxCodec)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	return c.newValue(fnNewStringLen, base64.StdEncoding.AppendEncode(nil, raw))
}
