package engine

import (
	"context"
	"encoding/json"
)

// Secrets is a Host with the secrets of a project. They stay the same during a call. A Host that is none has no secrets.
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

// opSecret is an operation of the prelude's primitive; prelude/env.js has the same number. It is off while a bundle loads, so no snapshot
// or image has a secret.
const opSecret = 65

// secret answers with the value of a name. Without a name it answers with all names, as JSON.
func (c *hostCall) secret() value {
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	if c.arg(1) == jsUndefined {
		names, _ := json.Marshal(append([]string{}, secretNames(c.st.host)...)) // strings always encode
		return c.answer(names)
	}
	name := c.text(1, maxKey)
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	if v, found := secretOf(c.st.host, string(name)); found {
		return c.answer(v)
	}
	return jsUndefined
}

// hideEnv takes the global env from a bundle that is Bundle.WithoutEnv.
func (st *state) hideEnv(ctx context.Context, env *environment) (err error) {
	if st.past&pastEnv != 0 {
		_, err = st.in.eval(ctx, env, []byte("delete globalThis.env"), "prelude", evalGlobal)
	}
	return err
}
