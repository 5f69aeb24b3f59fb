// go-redis with the settings of docs/java.md. partitions/workloads.py describes the requests.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func connect() redis.UniversalClient {
	options := &redis.UniversalOptions{
		Addrs:       strings.Split(os.Getenv("ADDRESSES"), ","),
		Password:    os.Getenv("PASSWORD"),
		ReadTimeout: 6 * time.Second,
		MaxRetries:  -1,
	}
	if os.Getenv("TOPOLOGY") == "sentinel" {
		options.MasterName = "mymaster"
		options.SentinelPassword = options.Password
		// A dial includes the questions to a frozen sentinel. If it ends first, the next dial asks that one again.
		options.DialTimeout = 20 * time.Second
	}
	return redis.NewUniversalClient(options)
}

func run(client redis.UniversalClient, verb, key, value string) (any, error) {
	if verb == "append" {
		return client.RPush(context.Background(), key, value).Result()
	}
	elements, err := client.LRange(context.Background(), key, 0, -1).Result()
	return strings.Join(elements, " "), err
}

func main() {
	client := connect()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		go func() {
			if result, err := run(client, words[2], words[3], words[4]); err != nil {
				fmt.Println(words[0], "error", strings.ReplaceAll(err.Error(), "\n", " "))
			} else {
				fmt.Println(words[0], "ok", result)
			}
		}()
	}
}
