package engine

import (
	"context"
	"encoding/json"
)

// Secrets is an optional interface of a Host that provides the project's secrets. They do not change during a call. If
// the Host does not implement it, the project has no secrets.
type Secrets interface {
	// SecretNames returns the names in ascending order.
	SecretNames() []string
	// Secret returns a value, which the engine neither changes nor keeps.
	Secret(name string) (value []byte, found bool)
}

func secretNames(h Host) []string {
	if s, ok := h.(Secrets); ok {
		return s.SecretNames()
	}
	return nil
}

func secretOf(h Host, name string) ([]byte, bool) {
	if s, ok := h.(Secrets); ok {
		return s.Secret(name)
	}
	return nil, false
}

// opSecret is the number of the operation by which a function reads secrets from the host. It must match the one in
// prelude/env.js. The operation is disabled while a bundle loads, so no snapshot or image contains a secret.
const opSecret = 65

// readSecret implements opSecret. It returns the value of the secret whose name is argument 1, or undefined if there is
// none. Without an argument, it returns all names as a JSON array.
func (c *hostCall) readSecret() value {
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	if c.arg(1) == jsUndefined {
		names, _ := json.Marshal(append([]string{}, secretNames(c.st.host)...)) // strings always encode
		return c.returnBytes(names)
	}
	name := c.textArg(1, maxKey)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}
	if v, found := secretOf(c.st.host, string(name)); found {
		return c.returnBytes(v)
	}
	return jsUndefined
}

// hideEnv deletes the JavaScript global "env", through which scripts read secrets, if Bundle.WithoutEnv is set.
func (st *callState) hideEnv(ctx context.Context, env *environment) (err error) {
	if st.legacy&legacyNoEnv != 0 {
		_, err = st.in.eval(ctx, env, []byte("delete globalThis.env"), "prelude", evalGlobal)
	}
	return err
}
