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
		closeErr := f.Close()
		if err != nil {
			return 0, false, err
		}
		if closeErr != nil {
			return 0, false, closeErr
		}
		bytes += size
		// An empty second file is only a leftover of the v1 format, and does not count as a store.
		if i == 0 || size > 0 {
			found = true
		}
	}
	return bytes, found, nil
}

// Bytes returns the accounted bytes of the newest confirmed state: keys, values, and 96 for each entry.
func (m *Map) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return int64(m.current.bytes)
}

// Bytes returns the value that Map.Bytes will have once the transaction is committed.
func (tx *Tx) Bytes() int64 { return int64(tx.accountedBytes) }

// Exceed allows the transaction to make the store up to n bytes larger than Limits.Store. It is meant for records that must
// be written even if the store is full.
func (tx *Tx) Exceed(n uint32) { tx.extraQuota = uint64(n) }
