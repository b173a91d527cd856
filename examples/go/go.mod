module example.com/sluice-consumer

go 1.27.0
