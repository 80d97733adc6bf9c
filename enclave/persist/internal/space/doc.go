// Package space is the page allocator of a store's file. It tracks which pages are in use.
//
// Its state has two parts. The base is a bitmap, divided into chunks, which the caller stores. The changes are the few
// pages whose use differs from the base, and the caller writes them with every commit.
//
// A page that a commit frees is not allocated again until [Space.Release] is called. Readers of earlier versions may still
// need the page, and so does the previous version if a crash undoes the commit.
package space
