// go-redis with its defaults: see ../README.md.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	client := redis.NewClient(&redis.Options{Addr: os.Args[1] + ":6379"})
	for ; ; time.Sleep(10 * time.Millisecond) {
		if client.Set(context.Background(), "a", 1, 0).Err() == nil {
			fmt.Println("OK")
		}
	}
}
