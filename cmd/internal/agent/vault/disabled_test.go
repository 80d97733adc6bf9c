package vault

import "testing"

// The agent's last answer is recent, but its newest version is disabled before the agent has requested that key.
func TestTransitFollowsAVersionThatWasJustDisabled(t *testing.T) {
	for _, c := range []struct{ name, request, want string }{
		{"encrypt", `PUT transit/encrypt/k {"plaintext":""}`, "vault:v3:"},
		{"datakey", `PUT transit/datakey/plaintext/k`, "vault:v3:"},
		{"sign", `PUT transit/sign/ec {"input":""}`, "vault:v3:"},
		{"read", `GET transit/keys/ec`, `"latest_version":3`},
	} {
		t.Run(c.name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.encryptAndSign(1) // places the holds
				w.policy.Rotate()
				w.awaitVersion(2)
				w.policy.Rotate()
				w.policy.Disable()
				w.wantReply(200, c.want, c.request)
				w.wantReply(400, "is disabled", `PUT transit/encrypt/k {"plaintext":"","key_version":2}`)
			})
		})
	}
}
