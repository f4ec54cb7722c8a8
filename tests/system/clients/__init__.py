"""Programs written for etcd, run without changes on the JSON API of `consensual serve`."""
