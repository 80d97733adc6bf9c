package files

import "time"

// Hard limits.
const (
	MaxName   = 255     // bytes in one name
	MaxPath   = 4096    // bytes in a path, below the root
	MaxSize   = 8 << 40 // bytes in a file
	MaxPrefix = 512     // bytes in Options.Prefix
	MaxAtomic = 4 << 20 // bytes that one call of Commit changes
)

const (
	chunkSize = 4096 // bytes of a file under one key

	// The buffered changes are committed in one transaction of the Map, which can hold up to 16 MiB. If a commit fails,
	// its changes and those made in the meantime must fit into the next transaction together. Only operations that free
	// space may use the buffer between bufferSize and maxBufferSize.
	bufferSize    = 14 << 20
	maxBufferSize = 15 << 20
	changeCost    = 64 // bytes counted for each change, in addition to its key and value

	pieceSize = 1 << 20 // bytes that a long read or write handles at a time

	defaultDelay = 5 * time.Second
)

// batchLimits bounds the size of a commit and of one step of a removal. Tests use smaller limits.
type batchLimits struct {
	buffer         int // total cost of the changes that are buffered or being committed
	maxBuffer      int // the same limit for operations that free space
	chunksPerStep  int // chunks removed in one step, which blocks other operations; a larger file needs several steps
	entriesPerStep int // directory entries removed in one step
}

var defaultLimits = batchLimits{buffer: bufferSize, maxBuffer: maxBufferSize, chunksPerStep: 2048, entriesPerStep: 128}
