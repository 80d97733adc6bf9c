module github.com/claviger/claviger/enclave/files/sqlite

go 1.26.0

require (
	github.com/claviger/claviger v0.0.0-20270108172702-501e1183da27
	github.com/ncruces/go-sqlite3 v0.39.1
)

require (
	github.com/fxamacker/cbor/v2 v2.9.6 // indirect
	github.com/google/btree v1.1.3 // indirect
	github.com/ncruces/go-sqlite3-wasm/v6 v6.9.35500 // indirect
	github.com/ncruces/julianday v1.0.0 // indirect
	github.com/x448/float16 v0.8.4 // indirect
	golang.org/x/crypto v0.62.0 // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
)

replace github.com/claviger/claviger => ../../..
