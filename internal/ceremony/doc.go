// Package ceremony exchanges files between an enclave and the people who take part in a key ceremony.
//
// All files pass through the host. The host can withhold a file or present an outdated one, but can do nothing else, because
// everything that matters in a file is signed, encrypted, or covered by a quote.
package ceremony
