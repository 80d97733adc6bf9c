package raftstore

import (
	"crypto/hmac"
	"crypto/sha256"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/secret"
)

// A record that can begin an archive has a mark in its nonce: 16 random bytes, and 8 bytes of an HMAC over them and the chain.
// An Opener treats the mark like any nonce.
const (
	markLabel  = "claviger/archive-epoch/v1"
	markRandom = 16
)

func epochMark(key secret.Key, chain Chain, nonce []byte) []byte {
	raw := key.Reveal()
	defer clear(raw)
	mac := hmac.New(sha256.New, raw)
	mac.Write((&sealer{chain: chain}).chainPrefix(markLabel))
	mac.Write(nonce[:markRandom])
	return mac.Sum(nil)[:chacha20poly1305.NonceSizeX-markRandom]
}

// MarkedFor reports whether the first record of an archive was written for this chain with this Config.MarkKey. It says nothing about the content.
func MarkedFor(markKey secret.Key, chain Chain, first []byte) bool {
	return len(first) >= sealOverhead && hmac.Equal(first[markRandom:chacha20poly1305.NonceSizeX], epochMark(markKey, chain, first))
}
