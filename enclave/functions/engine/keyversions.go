package engine

import (
	"context"
	"errors"
)

// KeyVersions is an optional interface of a Host whose project key has versions. If the Host does not implement it,
// crypto.getProjectKeyAt and crypto.newestKeyVersion fail.
type KeyVersions interface {
	// NewestKeyVersion returns the number of the newest version. Versions start at 1.
	NewestKeyVersion() uint64
	// ProjectKeyAt returns one version of the project's key. The engine wipes the returned slice.
	ProjectKeyAt(ctx context.Context, version uint64) ([]byte, error)
}

var errNoKeyVersions = errors.New("this host does not support key versions")

// keyVersion implements opKeyVersion. It returns the requested version of the project's key. For version 0, it returns
// the number of the newest version instead.
func (c *hostCall) keyVersion() value {
	version := c.intArg(1)
	if c.badArgs || version < 0 {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(KeyVersions)
	if !ok {
		return c.refuseWithHostError(errNoKeyVersions)
	}
	if version == 0 {
		newest := int32(host.NewestKeyVersion())
		return c.intOrRefusal(newest) // only 0 is refused, and versions start at 1
	}
	k, err := host.ProjectKeyAt(c.st.ctx, uint64(version))
	if err != nil {
		return c.refuseWithHostError(err)
	}
	defer clear(k)
	return c.newBytes(k)
}
