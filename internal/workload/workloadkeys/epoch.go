package workloadkeys

// Epoch returns the highest epoch of the cluster that this process has seen. It does not wait.
func (k *Keys) Epoch() uint64 { return k.cluster.Epoch() }
