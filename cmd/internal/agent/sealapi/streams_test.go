package sealapi_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
)

// convert sends input through a stream in pieces of the given size. It returns the output, or the first error as call does.
func (f *fixture) convert(verb, input string, pieceSize int) string {
	f.Helper()
	offset := min(len(input), 4096)
	id := f.call("POST "+verb+"-stream/orders", input[:offset], row7...)
	var output strings.Builder
	for {
		piece := input[offset:min(len(input), offset+pieceSize)]
		route := "stream"
		if piece == "" {
			route = "stream-end"
		}
		response, result, err := f.send(fmt.Sprintf("POST %s/orders/%s?offset=%d", route, id, offset), piece)
		must(f.T, err)
		f.spec.checkResponse(response, result)
		if response.StatusCode != 200 {
			return describe(response, result)
		}
		output.Write(result)
		offset += len(piece)
		if piece == "" {
			return output.String()
		}
	}
}

func TestStreamsHaveTheFormatOfBlobs(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	const chunk = 64 << 10
	for _, size := range []int{0, 1, chunk - 1, chunk, chunk + 1, 2 * chunk, 5*chunk + 7} {
		text := strings.Repeat("abcdefg", size)[:size]
		for _, pieceSize := range []int{30_000, chunk, chunk + 16, 1 << 20} {
			f.want(text, "POST unseal/orders", f.convert("seal", text, pieceSize), row7...)
			if got := f.convert("unseal", f.call("POST seal/orders", text, row7...), pieceSize); got != text {
				t.Errorf("%d bytes in pieces of %d: got %.40q, of %d bytes", size, pieceSize, got, len(got))
			}
		}
	}
}

func TestHostCanNeitherCutNorMixStreams(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	const sealedChunk = 64<<10 + 16
	text := strings.Repeat("x", 6*64<<10)
	blob, other := f.convert("seal", text, 1<<20), f.convert("seal", text, 1<<20)
	chunkAt := func(n int) int { return len(blob) - (6-n)*sealedChunk }
	for name, attack := range map[string]string{
		"cut after a chunk": blob[:chunkAt(5)],
		"cut in a chunk":    blob[:len(blob)-1],
		"only the header":   blob[:chunkAt(0)],
		"mixed":             blob[:chunkAt(3)] + other[chunkAt(3):],
		"a chunk left out":  blob[:chunkAt(1)] + blob[chunkAt(2):],
		"extended":          blob + "x",
	} {
		if got := f.convert("unseal", attack, 100_000); got != "422 damaged" {
			t.Errorf("%s: got %.40q, want 422 damaged", name, got)
		}
	}
}

func TestStreamTakesNoPieceTwice(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	id := f.call("POST seal-stream/orders", "", row7...)
	f.want("409 stream", "POST stream/other/"+id+"?offset=0", plaintext)
	f.call("POST stream/orders/"+id+"?offset=0", plaintext)
	f.want("409 stream", "POST stream/orders/"+id+"?offset=0", plaintext)
	f.want("409 stream", "POST stream-end/orders/"+id+"?offset=10", "")

	for range 64 {
		f.call("POST seal-stream/orders", "", row7...)
	}
	f.want("429 busy", "POST seal-stream/orders", "", row7...)
}

func TestRevocationEndsAStream(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	f := startAgent(t, cluster.Guest("shop", "1h"))
	id := f.call("POST seal-stream/orders", "", row7...)
	cluster.Revoke("shop")
	f.await("403 denied", "POST seal/orders", plaintext, row7...)
	f.want("403 denied", "POST stream/orders/"+id+"?offset=0", plaintext)
}

func TestRotationEndsASealingStream(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	f := startAgent(t, cluster.Guest("shop", "1h"))
	blob := f.call("POST seal/orders", plaintext, row7...)
	sealing, ending := f.call("POST seal-stream/orders", "", row7...), f.call("POST seal-stream/orders", "", row7...)
	opening, disabled := f.call("POST unseal-stream/orders", blob, row7...), f.call("POST unseal-stream/orders", blob, row7...)
	endOfBlob := fmt.Sprint("?offset=", len(blob))

	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
	f.await("true", "POST outdated/orders", blob)
	f.want("409 stream", "POST stream/orders/"+sealing+"?offset=0", strings.Repeat("x", 200_000))
	f.want("409 stream", "POST stream-end/orders/"+ending+"?offset=0", "")
	f.want(plaintext, "POST stream-end/orders/"+opening+endOfBlob, "")

	cluster.Sign("shop", govern.Statement{Kind: govern.DisableKeys, Counter: 1})
	f.await("409 key_version", "POST unseal/orders", blob, row7...)
	f.want("409 key_version", "POST stream-end/orders/"+disabled+endOfBlob, "")
}

func (f *fixture) prepareState(after, data string) string {
	return f.call(fmt.Sprintf("POST prepare-state/orders/count?after=%x", sha256.Sum256([]byte(after))), data)
}

func TestStateNeedsItsCommit(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	first, clone := f.prepareState("", "1"), f.prepareState("", "one")
	f.want("", "POST read-state/orders/count", "")
	f.want("1", "POST commit-state/orders/count", first)
	f.want("1", "POST commit-state/orders/count", first) // after a lost reply
	f.want("409 stale", "POST commit-state/orders/count", clone)
	f.want("409 stale", "POST read-state/orders/count", "")
	if got := f.prepareState(clone, "2"); got != "409 stale" {
		t.Errorf("the loser's next blob is %.40q, want 409 stale", got)
	}

	f.want("2", "POST read-state/orders/count", f.prepareState(first, "2")) // after a crash before the commit
	f.want("409 stale", "POST read-state/orders/count", first)
	f.want("409 overtaken", "POST commit-state/orders/count", first)
	f.want("422 foreign", "POST read-state/orders/other", first)
	f.want("422 format", "POST unseal/orders", first, row7...)
	f.want("400 bad_request", "POST prepare-state/orders/count", "3")
	f.want("400 bad_request", "POST commit-state/orders/count", "")
}
