/* The one call of the simulated runtime that needs NVIDIA's headers, which come with PyTorch. */
#include <driver_types.h>

int cudaGetDeviceProperties(struct cudaDeviceProp *out, int device)
{
    *out = (struct cudaDeviceProp){.name = "simulated", .totalGlobalMem = 85000000000, .major = 9, .warpSize = 32,
                                   .multiProcessorCount = 132, .maxThreadsPerBlock = 1024};
    return 0;
}
