
recovery:
    survivors: []
    archives:
        - old/a/411ee36ee8af93a8472c7e973ef16d8a3d51e1f9a92f352a0791360e149a7cbf
        - old/snapshot-78782250-1/411ee36ee8af93a8472c7e973ef16d8a3d51e1f9a92f352a0791360e149a7cbf
        - old/snapshot-78782250-2/11fae47ecc742cdf9944afa81e5175a16664bee8892461d6b9c1faadaf39c32f
        - old/snapshot-78782250-3/386b91faa1c3f68e1af09d82c66e14bafeaa5a8973d440fb38252518d0a98504
    wrapped:
        - old/a/roots-1-62298f94fd312267.wrapped
        - old/snapshot-78782250-1/roots-1-62298f94fd312267.wrapped
        - old/snapshot-78782250-2/roots-1-62298f94fd312267.wrapped
        - old/snapshot-78782250-3/roots-1-62298f94fd312267.wrapped
        - old/collected/roots-1-62298f94fd312267.wrapped
    receipts: []
    finals: []
    min_node_policy: 0
