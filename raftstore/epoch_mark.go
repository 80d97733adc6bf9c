package raftstore

import (
	"crypto/hmac"
	"crypto/sha256"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/secret"
)

// An epoch mark lets a reader who has Config.MarkKey, but not the archive key, find out for which Chain (a cluster, an epoch
// and a server) an archive was written. Every record that can be the first of an archive carries the mark in its nonce. Such a
// nonce consists of 16 random bytes, followed by 8 bytes of an HMAC over the Chain and those random bytes. An Opener treats it
// like any other nonce.
const (
	markLabel  = "claviger/archive-epoch/v1"
	markRandom = 16 // the number of random bytes in a marked nonce
)

// epochMark returns the HMAC part of a marked nonce. It reads only the first markRandom bytes of nonce.
func epochMark(key secret.Key, chain Chain, nonce []byte) []byte {
	raw := key.Reveal()
	defer clear(raw)
	mac := hmac.New(sha256.New, raw)
	mac.Write((&sealer{chain: chain}).chainPrefix(markLabel))
	mac.Write(nonce[:markRandom])
	return mac.Sum(nil)[:chacha20poly1305.NonceSizeX-markRandom]
}

// MarkedFor reports whether the first record of an archive was written for this chain with this Config.MarkKey. It does not
// authenticate the record's content.
func MarkedFor(markKey secret.Key, chain Chain, firstRecord []byte) bool {
	if len(firstRecord) < sealOverhead {
		return false
	}
	mark := firstRecord[markRandom:chacha20poly1305.NonceSizeX]
	return hmac.Equal(mark, epochMark(markKey, chain, firstRecord))
}
