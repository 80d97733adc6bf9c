package attest

import (
	"cmp"

	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/internal/cache"
)

// cacheKey is the key of a cache entry. It consists of all the bytes that were verified.
type cacheKey = cache.Content

// CacheStats describes one cache of a Verifier.
type CacheStats struct {
	Hits, Misses uint64 // lookups since the verifier was created
	Evictions    uint64 // entries that were dropped to make room for others
	Entries      int    // current number of entries
	Capacity     int    // maximum number of entries; 0 for a disabled cache
}

// Caches sets the capacity of a Verifier's caches, in entries. Zero selects the default, and a negative number
// disables a cache.
type Caches struct {
	// Collateral is the number of whole collateral sets. The default is 64. A set uses about 100 KiB, and at most 512 KiB.
	Collateral int
	// Lists is the number of revocation lists. The default is 32. A list uses about 20 KiB, and at most 256 KiB.
	Lists int
	// Chains is the number of PCK chains, one per platform. The caches of AMD and of AWS certificates have the same
	// capacity. The default is 2048. A chain uses about 12 KiB, and at most 24 KiB.
	Chains int
	// QE is the number of quoting enclave reports with their attestation keys. A platform with both SGX and TDX needs
	// two. The default is 4096. An entry uses 2 KiB.
	QE int
	// Quotes is the number of verified quote signatures, which helps when a long-lived peer presents the same quote
	// again. The default is 4096. An entry uses 1 KiB.
	Quotes int
}

// Input that is larger than these limits, in bytes, is verified but not cached. See Caches for the memory that
// genuine input uses.
const (
	maxCachedSet   = 160 << 10
	maxCachedList  = MaxCRL
	maxCachedChain = 8 << 10
	maxCachedQE    = 2 << 10
	maxCachedQuote = maxSignedSize + 64 + 64 // the signed part, the signature and the attestation key
)

// verifierCaches holds a Verifier's results, keyed by the bytes that were verified. Every entry was verified under the
// verifier's root.
type verifierCaches struct {
	collateral *cache.Cache[*collateralSet]
	lists      *cache.Cache[*pck.CRL]
	chains     *cache.Cache[*pck.Chain]
	qe         *cache.Cache[*verifiedQE] // the key includes the PCK key that signed the QE report
	quotes     *cache.Cache[struct{}]
}

func (c Caches) newCaches() verifierCaches {
	return verifierCaches{
		collateral: cache.New[*collateralSet](cmp.Or(c.Collateral, 64), maxCachedSet),
		lists:      cache.New[*pck.CRL](cmp.Or(c.Lists, 32), maxCachedList),
		chains:     cache.New[*pck.Chain](cmp.Or(c.Chains, 2048), maxCachedChain),
		qe:         cache.New[*verifiedQE](cmp.Or(c.QE, 4096), maxCachedQE),
		quotes:     cache.New[struct{}](cmp.Or(c.Quotes, 4096), maxCachedQuote),
	}
}

// Stats are the counters of a Verifier's caches.
type Stats struct {
	Collateral   CacheStats // whole sets
	Lists        CacheStats // revocation lists; not consulted when the whole set is cached
	Chains       CacheStats // PCK chains
	QE           CacheStats // quoting enclaves
	Quotes       CacheStats // quotes
	Certificates int        // number of cached CA certificates
}

// Stats returns the counters of the caches. They are read one by one, not at one instant.
func (v *Verifier) Stats() Stats {
	if v == nil || v.store == nil {
		return Stats{}
	}
	return Stats{
		Collateral:   CacheStats(v.caches.collateral.Stats()),
		Lists:        CacheStats(v.caches.lists.Stats()),
		Chains:       CacheStats(v.caches.chains.Stats()),
		QE:           CacheStats(v.caches.qe.Stats()),
		Quotes:       CacheStats(v.caches.quotes.Stats()),
		Certificates: v.store.Len(),
	}
}
