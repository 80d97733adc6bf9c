package engine

import (
	"context"
	"errors"
)

// KeyVersions is a Host whose project key has versions. With a Host that is none, crypto.getProjectKeyAt and crypto.newestKeyVersion fail.
type KeyVersions interface {
	// NewestKeyVersion returns the newest version, from 1.
	NewestKeyVersion() uint64
	// ProjectKeyAt returns one version of the project's key. The engine wipes what it is given.
	ProjectKeyAt(ctx context.Context, version uint64) ([]byte, error)
}

var errNoKeyVersions = errors.New("this host does not support key versions")

// keyVersion gives a version of the project's key, or for 0 the number of the newest one.
func (c *hostCall) keyVersion() value {
	version := c.integer(1)
	if c.bad || version < 0 {
		return c.refuse(refuseInvalid)
	}
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	host, ok := c.st.host.(KeyVersions)
	if !ok {
		return c.failed(errNoKeyVersions)
	}
	if version == 0 {
		return c.number(int32(host.NewestKeyVersion()))
	}
	k, err := host.ProjectKeyAt(c.st.ctx, uint64(version))
	if err != nil {
		return c.failed(err)
	}
	defer clear(k)
	return c.give(k)
}
