package persist

// Size returns the total size of a store's files, and whether there are any. The host controls the answer.
func Size(files Files, name string) (bytes int64, found bool, err error) {
	if err := checkName(name); err != nil {
		return 0, false, err
	}
	o := Options{Files: files, Name: name}
	for i := range 2 {
		f, err := openOrNil(files, o.fileName(i))
		if err != nil {
			return 0, false, err
		}
		if f == nil {
			continue
		}
		size, err := f.Size()
		if cerr := f.Close(); err == nil {
			err = cerr
		}
		if err != nil {
			return 0, false, err
		}
		bytes += size
		found = found || size > 0 || i == 0
	}
	return bytes, found, nil
}

// Bytes returns the accounted bytes of the newest confirmed state: keys, values, and 96 for each entry.
func (m *Map) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return int64(m.current.bytes)
}

// Bytes is what Map.Bytes returns once the transaction is committed.
func (tx *Tx) Bytes() int64 { return int64(tx.live) }

// Exceed lets the transaction make the store up to n bytes larger than Limits.Store. It is for records that a full store must still take.
func (tx *Tx) Exceed(n uint32) { tx.extraQuota = uint64(n) }
