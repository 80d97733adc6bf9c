package tree

import (
	"container/list"
	"sync"
)

// Cache is an LRU cache of nodes and large values, which any number of trees can share. The zero value caches nothing.
type Cache struct {
	capacity int // in bytes

	mu    sync.Mutex
	size  int
	items map[[16]byte]*list.Element
	order list.List // most recently used first
}

// cacheItem holds either a node or the data of a large value.
type cacheItem struct {
	id     [16]byte
	node   *node
	data   []byte
	weight int // approximate memory use in bytes
}

// itemOverhead is the approximate number of bytes that an item uses in addition to its content.
const itemOverhead = 200

// NewCache returns a cache that holds approximately capacity bytes.
func NewCache(capacity int) *Cache {
	return &Cache{capacity: capacity, items: map[[16]byte]*list.Element{}}
}

// Size returns the approximate number of bytes in the cache.
func (c *Cache) Size() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.size
}

func (c *Cache) get(id *[16]byte) *cacheItem {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.items[*id]
	if e == nil {
		return nil
	}
	c.order.MoveToFront(e)
	return e.Value.(*cacheItem)
}

func (c *Cache) add(i *cacheItem) {
	i.weight += itemOverhead
	if i.weight > c.capacity/8 { // a single large item must not evict all the others
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.items[i.id] != nil {
		return
	}
	c.items[i.id] = c.order.PushFront(i)
	c.size += i.weight
	for c.size > c.capacity {
		c.removeElement(c.order.Back())
	}
}

// evictID removes the page with the given ID, if it is in the cache.
func (c *Cache) evictID(id *[16]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.items[*id]; e != nil {
		c.removeElement(e)
	}
}

func (c *Cache) removeElement(e *list.Element) {
	i := c.order.Remove(e).(*cacheItem)
	delete(c.items, i.id)
	c.size -= i.weight
}
