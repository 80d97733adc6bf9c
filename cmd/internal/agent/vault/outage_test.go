package vault

import (
	"fmt"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/workload"
)

// writingRequests returns one request for each route that makes new ciphertext, and a request that only reads.
func (w *fixture) writingRequests() (writes []string, decrypt string) {
	const encrypt = `PUT transit/encrypt/k {"plaintext":"aGk="}`
	old := fmt.Sprintf(`{"ciphertext":%q}`, w.wantReply(200, "vault:v1:", encrypt)["ciphertext"])
	batch := `PUT transit/encrypt/k {"batch_input":[{"plaintext":"aGk="}]}`
	return []string{encrypt, batch, "PUT transit/rewrap/k " + old, "PUT transit/datakey/wrapped/k"}, "PUT transit/decrypt/k " + old
}

// A host that cuts the network could otherwise hide a rotation, and new data would get a key that a revoked build knows.
func TestTransitEncryptsNothingWithoutARecentAnswer(t *testing.T) {
	withFixture(t, func(w *fixture) {
		writes, decrypt := w.writingRequests()
		w.changeCluster(func() { w.unreachable = true })
		w.policy.Rotate()
		time.Sleep(workload.Lease)
		for _, request := range writes {
			w.wantReply(503, "not available", request)
		}
		w.wantReply(200, "aGk=", decrypt)

		w.changeCluster(func() { w.unreachable = false })
		time.Sleep(workload.PollInterval + time.Second)
		for i, request := range writes {
			w.wantReply(200, fmt.Sprint("vault:v", i+2, ":"), request)
			w.policy.Rotate()
			time.Sleep(workload.Lease)
		}
	})
}

func TestSealOfflineAppliesToTransit(t *testing.T) {
	withSealOffline(t, 10*time.Minute, func(w *fixture) {
		writes, decrypt := w.writingRequests()
		w.changeCluster(func() { w.unreachable = true })
		time.Sleep(9 * time.Minute)
		for _, request := range writes {
			w.wantReply(200, "vault:v1:", request)
		}
		time.Sleep(2 * time.Minute)
		for _, request := range writes {
			w.wantReply(503, "not available", request)
		}
		w.wantReply(200, "aGk=", decrypt)
	})
}
